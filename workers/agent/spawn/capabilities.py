"""Apply a task's capability masks between fork and exec. See capabilities(7)."""

import ctypes
import os
from collections.abc import Iterator
from typing import Final

from swarmd.system.libc import LIBC, check

_PR_SET_KEEPCAPS: Final = 8
_PR_CAPBSET_READ: Final = 23
_PR_CAPBSET_DROP: Final = 24
_PR_CAP_AMBIENT: Final = 47
_PR_CAP_AMBIENT_RAISE: Final = 2
_ABI_VERSION_3: Final = 0x20080522
_WORD_BITS: Final = 32

_Header = ctypes.c_uint32 * 2  # ABI version, PID
_Sets = ctypes.c_uint32 * 3 * 2  # (effective, permitted, inheritable) for each 32-bit word
_prctl, _capget, _capset = LIBC.prctl, LIBC.capget, LIBC.capset


def before_setuid(granted: int, dropped: int) -> None:
    """Shrink the bounding set, and keep the permitted set across the change of user."""
    for number in _bits(dropped):
        if _prctl(_PR_CAPBSET_READ, number, 0, 0, 0) == 1:
            check(_prctl(_PR_CAPBSET_DROP, number, 0, 0, 0))
    if granted:
        check(_prctl(_PR_SET_KEEPCAPS, 1, 0, 0, 0))


def after_setuid(granted: int, dropped: int) -> None:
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
