"""Set the limits, priorities, user and capabilities of a process between fork and exec.

The zygote imports this module, so it must use only small parts of the standard library.
"""

import ctypes
import os
import resource
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarmd.system.libc import LIBC, check

RLIMIT_LOCKS: Final = 10  # Python has no name for it.
_PR_SET_KEEPCAPS: Final = 8
_PR_CAPBSET_READ: Final = 23
_PR_CAPBSET_DROP: Final = 24
_PR_SET_NO_NEW_PRIVS: Final = 38
_PR_CAP_AMBIENT: Final = 47
_PR_CAP_AMBIENT_RAISE: Final = 2
_ABI_VERSION_3: Final = 0x20080522
_WORD_BITS: Final = 32
_ULIMITS: Final = {
    getattr(resource, name): name.removeprefix("RLIMIT_").lower()
    for name in dir(resource)
    if name.startswith("RLIMIT_") and name != "RLIMIT_OFILE"  # BSD's name for NOFILE
} | {RLIMIT_LOCKS: "locks"}

_Header = ctypes.c_uint32 * 2  # ABI version, PID
_Sets = ctypes.c_uint32 * 3 * 2  # (effective, permitted, inheritable) for each 32-bit word
_prctl, _capget, _capset = LIBC.prctl, LIBC.capget, LIBC.capset


class ChildError(Exception):
    """A setup step failed. The message identifies the step."""


def set_limits(rlimits: Iterable[tuple[int, int, int]]) -> None:
    """Set each (resource, soft, hard), or raise ChildError."""
    for number, soft, hard in rlimits:
        try:
            resource.setrlimit(number, (soft, hard))
        except (OSError, ValueError) as error:
            message = f"cannot set ulimit {_ULIMITS[number]} to {soft}:{hard}: {error}"
            raise ChildError(message) from error


def set_priorities(oom_score_adj: int, nice: int | None) -> None:
    # Write 0 too: tasks must not inherit the node's protection from the OOM killer.
    try:
        write_file("/proc/self/oom_score_adj", b"%d" % oom_score_adj)
    except ChildError:
        if oom_score_adj:  # Lowering an inherited score to 0 needs privileges.
            raise
    if nice is not None:
        try:
            os.setpriority(os.PRIO_PROCESS, 0, nice)
        except OSError as error:
            raise ChildError(
                f"cannot set nice to {nice}: {error.strerror}; a value below the node's own"
                " requires root"
            ) from error


def switch_user(uid: int, gid: int, groups: Sequence[int], granted: int, dropped: int) -> None:
    """Set the user if this process is root, and apply the masks of capabilities(7)."""
    try:
        _before_setuid(granted, dropped)
        if os.getuid() == 0:
            os.setgroups(groups)
            os.setresgid(gid, gid, gid)
            os.setresuid(uid, uid, uid)
        _after_setuid(granted, dropped)
    except OSError as error:
        raise ChildError(f"cannot set user and capabilities: {error.strerror}") from error


def forbid_new_privileges() -> None:
    if _prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0):
        raise ChildError("cannot set no_new_privileges")


def write_file(path: str, data: bytes) -> None:
    try:
        descriptor = os.open(path, os.O_WRONLY)
        try:
            os.write(descriptor, data)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise ChildError(f"cannot write {path}: {error.strerror}") from error


def _before_setuid(granted: int, dropped: int) -> None:
    """Shrink the bounding set, and keep the permitted set across the change of user."""
    for number in _bits(dropped):
        if _prctl(_PR_CAPBSET_READ, number, 0, 0, 0) == 1:
            check(_prctl(_PR_CAPBSET_DROP, number, 0, 0, 0))
    if granted:
        check(_prctl(_PR_SET_KEEPCAPS, 1, 0, 0, 0))


def _after_setuid(granted: int, dropped: int) -> None:
    """Make the granted capabilities survive exec, and give up those the task must not have."""
    if not (granted or dropped):
        return
    header, sets = _Header(_ABI_VERSION_3, 0), _Sets()
    check(_capget(header, sets))
    keep = ~dropped if os.getuid() == 0 else granted
    for index, word in enumerate(sets):
        permitted = word[1] & (keep >> index * _WORD_BITS)
        word[:] = permitted, permitted, granted >> index * _WORD_BITS
    check(_capset(header, sets))
    for number in _bits(granted):
        check(_prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, number, 0, 0))


def _bits(mask: int) -> Iterator[int]:
    return (number for number in range(mask.bit_length()) if mask >> number & 1)
