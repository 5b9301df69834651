"""Detect the format of an artifact from its first bytes, because many URLs have no extension."""

from enum import Enum, auto
from typing import Final

from swarmd.features.artifacts.limits import ArtifactError

HEADER_BYTES: Final = 512


class Format(Enum):
    TAR = auto()
    GZIP = auto()
    BZIP2 = auto()
    XZ = auto()
    ZSTD = auto()
    ZIP = auto()
    RUNNABLE_ZIP = auto()
    EXECUTABLE = auto()


_TAR_MAGIC_OFFSET: Final = 257
_MAGIC: Final = {
    b"\x1f\x8b": Format.GZIP,
    b"BZh": Format.BZIP2,
    b"\xfd7zXZ\0": Format.XZ,
    b"\x28\xb5\x2f\xfd": Format.ZSTD,
    b"\x50\x2a\x4d\x18": Format.ZSTD,  # pzstd starts with a skippable frame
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
            return Format.RUNNABLE_ZIP if is_runnable else kind
    content = f"starts with {header[:16]!r}" if header else "is empty"
    raise ArtifactError(
        "not a tar archive, a zip archive or an executable (plain, gzip, bzip2, xz or zstd):"
        f" the file {content}"
    )
