"""A disk space check for etcd, which exits without a clear error on a full disk."""

import shutil
from pathlib import Path
from typing import Final

import humanize

from swarmd.errors import ResourceExhaustedError

_BASE_BYTES: Final = 160 << 20  # two preallocated WAL segments and the database file
_COPIES: Final = 3  # the data is stored in the WAL, the database and a snapshot


def check_disk_space(directory: Path, store_bytes: int = 0) -> None:
    """Raise ResourceExhaustedError if etcd cannot fit a store of this size on the disk."""
    free, required = shutil.disk_usage(directory).free, _BASE_BYTES + _COPIES * store_bytes
    if free < required:
        free_text, required_text = (
            humanize.naturalsize(size, binary=True) for size in (free, required)
        )
        raise ResourceExhaustedError(
            f"not enough disk space in {directory}: etcd needs {required_text}, but only"
            f" {free_text} is free"
        )
