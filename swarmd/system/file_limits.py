"""Recognize a process that has run out of file descriptors."""

import os
import resource
from typing import Final

_MIN_FREE_DESCRIPTORS: Final = 8  # Starting a process needs several at once.


def exhausted_file_limit(pid: int) -> int | None:
    """Return the process's limit of open files if it is known to have nearly reached it."""
    try:
        limit, _ = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        used = sum(int(name) < limit for name in os.listdir(f"/proc/{pid}/fd"))  # noqa: PTH208
    except OSError:
        return None
    return limit if limit - used < _MIN_FREE_DESCRIPTORS else None
