"""Access files with a user's rights in one thread of a root process.

The module runs inside supervisord and must use only the standard library.
"""

import contextlib
import ctypes
import errno
import os
import sys
from collections.abc import Iterator
from typing import Final, NamedTuple

from swarmd.system.libc import LIBC, check

# The C library's setgroups changes every thread, so this needs the system call itself.
_SYS_SETGROUPS: Final = {"x86_64": 116, "aarch64": 159}


class User(NamedTuple):
    uid: int
    gid: int
    groups: tuple[int, ...]


@contextlib.contextmanager
def as_user(user: User) -> Iterator[None]:
    """Give this thread only the user's file permissions for the block, or raise OSError."""
    if user.uid == os.geteuid():
        yield
        return
    own = User(os.geteuid(), os.getegid(), tuple(os.getgroups()))
    try:
        _switch(user)
        yield
    finally:
        _switch(own)


def _switch(user: User) -> None:
    number = _SYS_SETGROUPS.get(os.uname().machine)
    if number is None or sys.maxsize < 1 << 32:
        raise OSError(errno.ENOSYS, "this requires x86-64 or arm64")
    check(LIBC.syscall(number, len(user.groups), (ctypes.c_uint * len(user.groups))(*user.groups)))
    for set_id, value in ((LIBC.setfsgid, user.gid), (LIBC.setfsuid, user.uid)):
        set_id(value)
        if set_id(value) != ctypes.c_int(value).value:  # It returns the previous ID, and no error.
            raise OSError(errno.EPERM, os.strerror(errno.EPERM))
