"""The syntax of the `swarmd.artifact` option.

https://host/app.tar.gz[#DIRECTORY][@sha256:HEX]    a URL, and optionally a directory in the archive
https://host/assets/123#name=FILE[@sha256:HEX]      a URL, and the name of its single file
./app[#DIRECTORY][@sha256:HEX]                      a local path, which only swarmctl accepts
upload:app[/#DIRECTORY]@sha256:HEX                  what swarmctl stores instead of a local path

A file name may contain "#". Only swarmctl can therefore split a local path, and an upload has "/#".
"""

import posixpath
import re
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote, urlsplit

UPLOAD: Final = "upload:"
DIGEST: Final = re.compile("[0-9a-f]{64}")
_PIN: Final = "@sha256:"
_NAME: Final = "name="
_SCHEMES: Final = ("http://", "https://")
_MAX_CHARS: Final = 4096
_DEFAULT_NAME: Final = "artifact"


@dataclass(frozen=True, slots=True)
class Source:
    """Where an artifact comes from. The digest is empty until it is pinned."""

    location: str
    digest: str = ""
    directory: str = ""
    """The directory in the archive that becomes the working directory."""
    file_name: str = ""
    """Replaces the name at the end of a URL."""

    def __str__(self) -> str:
        fragment = _NAME + self.file_name if self.file_name else self.directory
        separator = ("/#" if self.is_upload else "#") if fragment else ""
        return f"{self.location}{separator}{fragment}{_PIN + self.digest if self.digest else ''}"

    @property
    def is_url(self) -> bool:
        return self.location.startswith(_SCHEMES)

    @property
    def is_upload(self) -> bool:
        return self.location.startswith(UPLOAD)

    @property
    def is_local(self) -> bool:
        return not (self.is_url or self.is_upload)

    @property
    def name(self) -> str:
        """The last path component, which is the file name of a single executable."""
        path = unquote(urlsplit(self.location).path) if self.is_url else self.location
        name = self.file_name or path.removeprefix(UPLOAD).rstrip("/").rpartition("/")[2]
        return name if name.strip(".") and name.isprintable() else _DEFAULT_NAME


def parse(text: str) -> Source:
    """Parse the option's value, or raise ValueError."""
    if len(text) > _MAX_CHARS or not text.isprintable():
        raise ValueError(f"must be a URL or path of at most {_MAX_CHARS} printable characters")
    location, pin, digest = text.partition(_PIN)
    if pin and not DIGEST.fullmatch(digest := digest.lower()):
        raise ValueError(f"{_PIN} must be followed by 64 hexadecimal digits")
    if location.startswith(_SCHEMES):
        url, _, directory = location.partition("#")
        _check_url(url)
        if directory.startswith(_NAME):
            return Source(url, digest, file_name=_parse_name(directory.removeprefix(_NAME)))
        return Source(url, digest, parse_directory(directory))
    if not location or "://" in location:
        raise ValueError("must be an http:// or https:// URL, or a local path")
    if not location.startswith(UPLOAD):
        return Source(location, digest)
    if not digest:
        raise ValueError(f"an upload needs its digest, as in {UPLOAD}app{_PIN}HEX")
    upload, _, directory = location.partition("/#")
    return Source(upload, digest, parse_directory(directory))


def is_inner_directory(working_directory: str) -> bool:
    """Return whether the working directory of a task with an artifact is inside the artifact."""
    return bool(working_directory) and not working_directory.startswith(("/", "~", "{{"))


def normalize_inner_directory(working_directory: str) -> str:
    """Return the shortest form, which is empty for the artifact's own directory."""
    path = posixpath.normpath(working_directory)
    return "" if path == "." else path


def _check_url(url: str) -> None:
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:  # its message can quote a password
        raise ValueError(
            "has an invalid host or port; for credentials, use --artifact-secret"
        ) from None
    if "@" in parts.netloc:
        raise ValueError("must not contain credentials; use --artifact-secret")
    if not parts.hostname or port == 0:
        raise ValueError("must name a host")
    if not url.isascii() or " " in url:
        raise ValueError("spaces and non-ASCII characters in a URL must be percent-encoded")


def _parse_name(text: str) -> str:
    if "/" in text or not text.strip("."):
        raise ValueError(f'"#{_NAME}" must be followed by a file name')
    return text


def parse_directory(text: str) -> str:
    """Parse the text after "#", or raise ValueError."""
    directory = text.removeprefix("./").rstrip("/")
    if text and ({"", ".", ".."} & set(directory.split("/")) or "=" in text or "{{" in text):
        raise ValueError(
            f'"#" must be followed by a directory in the archive; give a digest as {_PIN}HEX'
        )
    return directory
