"""Restrict a process with Landlock. See landlock(7).

The module runs inside supervisord and must use only the standard library.
"""

import contextlib
import ctypes
import os
import stat
import struct
from collections.abc import Iterable
from typing import Final

from swarmd.system.libc import LIBC, check

MIN_VERSION: Final = 2
"""Version 1 forbids moving a file to another directory, which many programs do."""

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = range(444, 447)
_GET_VERSION: Final = 1
_RULE_PATH_BENEATH: Final = 1
_WRITE_FILE: Final = 1 << 1
_CHANGE_DIRECTORY: Final = 0x3FF0  # the rights to remove, make and move entries
_TRUNCATE: Final = 1 << 14
_CONNECT: Final = 1 << 16  # to a Unix socket that was created outside the sandbox
_SINCE: Final = {_WRITE_FILE | _CHANGE_DIRECTORY: 0, _TRUNCATE: 3, _CONNECT: 9}


def version() -> int:
    """Return the kernel's ABI version, or 0 if Landlock is not enabled."""
    return max(0, int(LIBC.syscall(_CREATE_RULESET, None, ctypes.c_size_t(0), _GET_VERSION)))


def restrict(writable: Iterable[str], connectable: Iterable[str]) -> None:
    """Allow writes and Unix sockets only below the given paths, or raise OSError.

    Missing paths are skipped. The process also loses the ability to mount, and to trace processes
    other than its descendants.
    """
    supported = version()
    handled = sum(rights for rights, since in _SINCE.items() if since <= supported)
    attributes = struct.pack("Q", handled)
    ruleset = check(LIBC.syscall(_CREATE_RULESET, attributes, ctypes.c_size_t(len(attributes)), 0))
    try:
        for paths, rights in ((writable, handled), (connectable, handled & _CONNECT)):
            for path in paths if rights else ():
                with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                    _allow(ruleset, path, rights)
        check(LIBC.syscall(_RESTRICT_SELF, ruleset, 0))
    finally:
        os.close(ruleset)


def _allow(ruleset: int, path: str, rights: int) -> None:
    descriptor = os.open(path, os.O_PATH)
    try:
        if not stat.S_ISDIR(os.fstat(descriptor).st_mode):
            rights &= ~_CHANGE_DIRECTORY
        rule = struct.pack("=Qi", rights, descriptor)
        check(LIBC.syscall(_ADD_RULE, ruleset, _RULE_PATH_BENEATH, rule, 0))
    finally:
        os.close(descriptor)
