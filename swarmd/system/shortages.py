"""Recognize and outlast a shortage of processes, descriptors or memory."""

import errno
import resource
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

_ERRORS: Final = frozenset({errno.EAGAIN, errno.EMFILE, errno.ENFILE, errno.ENOMEM})
_MIN_FREE_DESCRIPTORS: Final = 8  # Starting a process needs several at once.


def is_shortage(error: BaseException) -> bool:
    if isinstance(error, OSError):
        return error.errno in _ERRORS
    return isinstance(error, RuntimeError) and str(error) == "can't start new thread"


def exhausted_file_limit(pid: int) -> int | None:
    """Return the process's limit of open files if it is known to have nearly reached it."""
    try:
        limit, _ = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        used = sum(int(path.name) < limit for path in Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return None
    return limit if limit - used < _MIN_FREE_DESCRIPTORS else None


class ThreadPool(ThreadPoolExecutor):
    """A pool that continues with the threads that it has if it cannot start another."""

    def _adjust_thread_count(self) -> None:
        try:
            super()._adjust_thread_count()
        except RuntimeError:
            if not self._threads:
                raise
