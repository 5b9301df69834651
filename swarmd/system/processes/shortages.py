"""Recognize and outlast a shortage of processes, descriptors or memory."""

import errno
from concurrent.futures import ThreadPoolExecutor
from typing import Final

_ERRORS: Final = frozenset({errno.EAGAIN, errno.EMFILE, errno.ENFILE, errno.ENOMEM})


def is_shortage(error: BaseException) -> bool:
    if isinstance(error, OSError):
        return error.errno in _ERRORS
    return isinstance(error, RuntimeError) and str(error) == "can't start new thread"


class ThreadPool(ThreadPoolExecutor):
    """A pool that continues with the threads that it has if it cannot start another."""

    def _adjust_thread_count(self) -> None:
        try:
            super()._adjust_thread_count()
        except RuntimeError:
            if not self._threads:
                raise
