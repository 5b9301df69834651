"""The syntax of the `swarmd.artifact` option.

https://host/app.tar.gz[#DIRECTORY][@sha256:HEX]    a URL, and optionally a directory in the archive
./app[@sha256:HEX]                                  a local path, which only swarmctl accepts
upload:app@sha256:HEX                               what swarmctl stores instead of a local path
"""

import re
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote, urlsplit

UPLOAD: Final = "upload:"
DIGEST: Final = re.compile("[0-9a-f]{64}")
_PIN: Final = "@sha256:"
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

    def __str__(self) -> str:
        fragment = f"#{self.directory}" if self.directory else ""
        return f"{self.location}{fragment}{_PIN + self.digest if self.digest else ''}"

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
        name = path.removeprefix(UPLOAD).rstrip("/").rpartition("/")[2]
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
        return Source(url, digest, _parse_directory(directory))
    if not location or "://" in location:
        raise ValueError("must be an http:// or https:// URL, or a local path")
    if location.startswith(UPLOAD) and not digest:
        raise ValueError(f"an upload needs its digest, as in {UPLOAD}app{_PIN}HEX")
    return Source(location, digest)


def _check_url(url: str) -> None:
    parts = urlsplit(url)
    if "@" in parts.netloc:
        raise ValueError("must not contain credentials; use --artifact-secret")
    if not parts.hostname or parts.port == 0:
        raise ValueError("must name a host")
    if not url.isascii() or " " in url:
        raise ValueError("spaces and non-ASCII characters in a URL must be percent-encoded")


def _parse_directory(text: str) -> str:
    directory = text.rstrip("/")
    if text and ({"", ".", ".."} & set(directory.split("/")) or "=" in text or "{{" in text):
        raise ValueError(
            f'"#" must be followed by a directory in the archive; give a digest as {_PIN}HEX'
        )
    return directory
