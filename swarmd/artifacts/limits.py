"""The size limits of artifacts, and the wording of their errors and progress."""

import errno
import shutil
from pathlib import Path
from typing import Final

from swarmd.errors import FailedPreconditionError, SwarmError

CHUNK_BYTES: Final = 256 << 10
MAX_BYTES: Final = 2 << 30
MAX_UNPACKED_BYTES: Final = 8 << 30
MAX_ENTRIES: Final = 250_000
RESERVED_BYTES: Final = 64 << 20
"""The disk space that is left for the store, logs and running tasks."""
STALL_SECONDS: Final = 30.0
_MIB: Final = 1 << 20


class ArtifactError(FailedPreconditionError):
    """An artifact cannot be transferred or unpacked."""


def format_mib(size: int) -> str:
    """Format a number of bytes, as in "1.5 MiB"."""
    return f"{size / _MIB:.1f} MiB"


def format_progress(done: int, total: int) -> str:
    """Format the progress of a transfer. `total` is 0 if it is unknown."""
    return f"{format_mib(done)} of {format_mib(total)}" if total else format_mib(done)


def check_size(size: int) -> None:
    """Raise ArtifactError if an archive of this size is not allowed."""
    if size > MAX_BYTES:
        raise ArtifactError(f"larger than the size limit of {MAX_BYTES >> 30} GiB")


def check_space(directory: Path, size: int) -> None:
    """Raise ArtifactError unless `size` more bytes leave the reserved space free."""
    free = shutil.disk_usage(directory).free
    if free < size + RESERVED_BYTES:
        raise ArtifactError(
            f"no space left on the disk of {directory}: {format_mib(free)} is free, but"
            f" {format_mib(size)} is needed and {format_mib(RESERVED_BYTES)} must stay free"
        )


def disk_error(error: OSError, directory: Path) -> SwarmError:
    """Describe a failure to write to the directory."""
    if error.errno == errno.ENOSPC:
        return ArtifactError(f"no space left on the disk of {directory}")
    return ArtifactError(f"cannot write to {directory}: {error.strerror or error}")
