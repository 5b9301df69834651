"""Keep a log complete while another program, such as logrotate, rotates it.

logrotate renames the file, may create a new one, and may then compress and delete the old one. It
takes no lock, so a writer checks `is_moved` before each write and `may_miss_output` after it.

The functions block. They take an open file and its path, or its name in a `directory` descriptor,
in which case they follow no links. supervisord imports this module, so it must use only the
standard library.
"""

import contextlib
import os
import time
from pathlib import Path
from typing import Final

MAX_ATTEMPTS: Final = 3
"""The number of times to try an operation that a rotation can interrupt."""

_CREATE_SECONDS: Final = 0.25
_POLL_SECONDS: Final = 0.005


def is_moved(file: int, path: str, directory: int | None = None) -> bool:
    """Return whether the path no longer refers to the open file."""
    try:
        current = os.stat(path, dir_fd=directory, follow_symlinks=directory is None)
        return not os.path.samestat(current, os.fstat(file))
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def wait_for_replacement(file: int, path: str, directory: int | None = None) -> None:
    """Give the program that moved the file a moment to create the next one.

    logrotate fails if it finds that file, or sets it aside under a name that it later overwrites.
    """
    with contextlib.suppress(OSError):
        # Counting from the rename lets the files of one rotation share the delay.
        age = max(0.0, time.time() - os.fstat(file).st_ctime)
        deadline = time.monotonic() + _CREATE_SECONDS - age
        while time.monotonic() < deadline and not (
            os.access(path, os.W_OK, dir_fd=directory, follow_symlinks=directory is None)
            or _is_being_discarded(file)
        ):
            time.sleep(_POLL_SECONDS)


def may_miss_output(file: int, path: str, directory: int | None = None) -> bool:
    """Return whether the last write may have come too late for the file's compressed copy."""
    return is_moved(file, path, directory) and _is_being_discarded(file)


def _is_being_discarded(file: int) -> bool:
    """Return whether the file is deleted, or has a compressed copy such as NAME.gz beside it."""
    try:
        path = Path(f"/proc/self/fd/{file}").readlink()
        # The copy is created before the file is read, so without one, it will be complete.
        has_copy = any(other.name.startswith(f"{path.name}.") for other in path.parent.iterdir())
        return has_copy or not os.fstat(file).st_nlink
    except OSError:
        return True
