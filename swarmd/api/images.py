"""Parse image references of the form `[domain/]path[:tag][@digest]`.

The first component is a domain only if it is localhost or contains a dot, a colon or an uppercase
letter. Otherwise the image is on docker.io, under library/ if it has no slash.
"""

import re
from dataclasses import dataclass
from typing import Final

HUB: Final = "docker.io"
_HOST_IMAGE: Final = frozenset({"host", "host:latest", "docker.io/library/host:latest"})
_MAX_NAME_LENGTH: Final = 255
_MAX_REFERENCE_LENGTH: Final = 1024  # longer than name, tag and digest can be together
_ID: Final = re.compile(r"[a-f0-9]{64}")  # an image ID, which also matches the name grammar

_HOST_PART: Final = r"[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?"
_HOST: Final = rf"(?:{_HOST_PART}(?:\.{_HOST_PART})*|\[[a-fA-F0-9:]+\])"
_PATH_PART: Final = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_DIGEST: Final = "sha256:[a-f0-9]{64}|sha384:[a-f0-9]{96}|sha512:[a-f0-9]{128}"
_REFERENCE: Final = re.compile(
    rf"(?P<name>(?:(?P<domain>{_HOST}(?::[0-9]+)?)/)?(?P<path>{_PATH_PART}(?:/{_PATH_PART})*))"
    rf"(?::(?P<tag>\w[\w.-]{{0,127}}))?(?:@(?P<digest>{_DIGEST}))?",
    re.ASCII,
)


@dataclass(frozen=True, slots=True)
class ImageName:
    """An image's location in a registry. The tag defaults to `latest`."""

    domain: str
    path: str
    tag: str


def is_host(image: str) -> bool:
    """Return whether the image selects a host process.

    Docker clients normalize the name `host`, so its longer forms also match.
    """
    return image in _HOST_IMAGE


def is_image_name(text: str) -> bool:
    """Return whether the text is a valid image reference."""
    return _parse(text) is not None


def image_name(text: str) -> ImageName | None:
    """Parse a reference, ignoring its digest. Return None if it is invalid."""
    match = _parse(text)
    if match is None or not match["domain"]:
        return None
    return ImageName(match["domain"], match["path"], match["tag"] or "latest")


def is_pinned(text: str) -> bool:
    """Return whether the reference includes a digest."""
    return "@" in text


def pinned(text: str, digest: str) -> str:
    """Return the reference pinned to a digest, in Docker's format: `app:latest@sha256:...`."""
    name = text.partition("@")[0]
    has_tag = ":" in name.rpartition("/")[2]
    return f"{name}{'' if has_tag else ':latest'}@{digest}"


def identifier(text: str) -> str:
    """Return the same text for all spellings of a reference: its digest, ID or qualified tag."""
    selector = text.rpartition("@")[2].removeprefix("sha256:")
    name = None if is_pinned(text) else image_name(selector)
    return f"{name.domain}/{name.path}:{name.tag}" if name else selector


def _parse(text: str) -> re.Match[str] | None:
    if len(text) > _MAX_REFERENCE_LENGTH or _ID.fullmatch(text):
        return None
    match = _REFERENCE.fullmatch(_with_domain(text))
    return match if match is not None and len(match["name"]) <= _MAX_NAME_LENGTH else None


def _with_domain(text: str) -> str:
    domain, slash, rest = text.partition("/")
    if not slash or not _is_domain(domain):
        domain, rest = HUB, text
    if domain in (HUB, f"index.{HUB}"):
        domain = HUB
        rest = rest if "/" in rest else f"library/{rest}"
    return f"{domain}/{rest}"


def _is_domain(part: str) -> bool:
    return part == "localhost" or any(char in part for char in ".:") or part.lower() != part
