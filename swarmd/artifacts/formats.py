"""Detect the format of an artifact from its first bytes, because many URLs have no extension."""

from enum import Enum, auto
from typing import Final

from swarmd.artifacts.limits import ArtifactError

HEADER_BYTES: Final = 512


class Format(Enum):
    TAR = auto()
    TAR_GZIP = auto()
    TAR_BZIP2 = auto()
    TAR_XZ = auto()
    ZIP = auto()
    EXECUTABLE = auto()


_TAR_MAGIC_OFFSET: Final = 257
_MAGIC: Final = {
    b"\x1f\x8b": Format.TAR_GZIP,
    b"BZh": Format.TAR_BZIP2,
    b"\xfd7zXZ\0": Format.TAR_XZ,
    b"PK\x03\x04": Format.ZIP,
    b"\x7fELF": Format.EXECUTABLE,
    b"#!": Format.EXECUTABLE,
}
_RUNNABLE_ZIP_SUFFIXES: Final = (".jar", ".war", ".pyz", ".pex")


def detect(name: str, header: bytes) -> Format:
    """Return the format of the file with this name and first bytes, or raise ArtifactError."""
    if header.startswith((b"ustar\0", b"ustar  \0"), _TAR_MAGIC_OFFSET):
        return Format.TAR
    for magic, kind in _MAGIC.items():
        if header.startswith(magic):
            is_runnable = kind is Format.ZIP and name.lower().endswith(_RUNNABLE_ZIP_SUFFIXES)
            return Format.EXECUTABLE if is_runnable else kind
    content = f"starts with {header[:16]!r}" if header else "is empty"
    raise ArtifactError(
        "not a tar archive (plain, gzip, bzip2 or xz), a zip archive or an executable:"
        f" the file {content}"
    )
