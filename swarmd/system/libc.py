"""Linux system calls that some or all Python builds lack.

Builds that target an old glibc, such as conda's, omit `os.pidfd_open`, `os.memfd_create` and
`signal.pidfd_send_signal` even if the kernel supports them. These functions work on every build.
"""

import ctypes
import errno
import os
import signal
from typing import Final

LIBC: Final = ctypes.CDLL(None, use_errno=True)

# glibc has no pidfd wrappers before 2.36. All supported architectures share these numbers.
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434
_SYS_CLOSE_RANGE: Final = 436
_SPLICE_F_NONBLOCK: Final = 2
_MFD_CLOEXEC: Final = 1
_PR_SET_PDEATHSIG: Final = 1


def check(result: int) -> int:
    """Return the result of a C library call, or raise OSError if the call failed."""
    if result == -1:
        errno = ctypes.get_errno()
        raise OSError(errno, os.strerror(errno))
    return result


def pidfd_open(pid: int) -> int:
    """Return a file descriptor that becomes readable when the process exits."""
    try:
        return check(LIBC.syscall(_SYS_PIDFD_OPEN, pid, 0))
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.EINVAL):  # The number is invalid, or a thread's.
            raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from error
        raise


def pidfd_send_signal(pidfd: int, signal: int) -> None:
    """Send a signal to the process that `pidfd` refers to."""
    check(LIBC.syscall(_SYS_PIDFD_SEND_SIGNAL, pidfd, signal, None, 0))


def closerange(first: int, end: int) -> None:
    """Close the descriptors from `first` up to, but not including, `end`.

    In builds for an old glibc, `os.closerange` makes a system call for each number, which is slow.
    """
    if first < end and LIBC.syscall(_SYS_CLOSE_RANGE, first, end - 1, 0):
        os.closerange(first, end)  # noqa: TID251 - Linux before 5.9


def splice(source: int, destination: int, count: int) -> int:
    """Move bytes out of a pipe, and return their number. It never waits for a pipe."""
    size = ctypes.c_size_t(count)
    return check(LIBC.splice(source, None, destination, None, size, _SPLICE_F_NONBLOCK))


def memfd_create(name: str) -> int:
    """Create an anonymous in-memory file and return its close-on-exec descriptor."""
    return check(LIBC.memfd_create(name.encode(), _MFD_CLOEXEC))


def kill_on_parent_exit() -> None:
    """Request SIGKILL for when the parent exits. Check afterward that it has not already exited."""
    LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
