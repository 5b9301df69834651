"""The size limits of artifacts, and the wording of their errors and progress."""

import errno
import shutil
from pathlib import Path
from typing import Final

from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.system.files.disk_space import RESERVED_BYTES

CHUNK_BYTES: Final = 256 << 10
MAX_BYTES: Final = 2 << 30
MAX_UNPACKED_BYTES: Final = 8 << 30
MAX_ENTRIES: Final = 250_000
STALL_SECONDS: Final = 30.0
_MIB: Final = 1 << 20


class ArtifactError(FailedPreconditionError):
    """An artifact cannot be transferred or unpacked."""


class NoSpaceError(ArtifactError):
    """The disk is too full for an artifact or an image."""


def _format_size(size: int) -> str:
    """Format a number of bytes, as in "1.5 MiB"."""
    return f"{size / _MIB:.1f} MiB" if size >= _MIB else f"{size} bytes"


def format_progress(done: int, total: int) -> str:
    """Format the progress of a transfer. `total` is 0 if it is unknown."""
    return f"{_format_size(done)} of {_format_size(total)}" if total else _format_size(done)


def check_size(size: int) -> None:
    """Raise ArtifactError if an archive of this size is not allowed."""
    if size > MAX_BYTES:
        raise ArtifactError(f"larger than the size limit of {MAX_BYTES >> 30} GiB")


def check_space(directory: Path, size: int) -> None:
    """Raise NoSpaceError unless `size` more bytes leave the reserved space free."""
    free = shutil.disk_usage(directory).free
    if free < size + RESERVED_BYTES:
        raise NoSpaceError(
            f"no space left on the disk of {directory}: {_format_size(free)} is free, but"
            f" {_format_size(size)} is needed and {_format_size(RESERVED_BYTES)} must stay free"
        )


def disk_error(error: OSError, directory: Path) -> SwarmError:
    """Describe a failure to write to the directory."""
    if error.errno == errno.ENOSPC:
        return NoSpaceError(f"no space left on the disk of {directory}")
    return ArtifactError(f"cannot write to {directory}: {error.strerror or error}")
