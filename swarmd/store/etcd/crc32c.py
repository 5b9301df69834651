"""CRC-32C (Castagnoli), the checksum in etcd's files. The standard library has only CRC-32.

A lookup table processes two bytes per step, at 10 MB/s or more. Logs rarely exceed 10 MB.
"""

import functools
import sys
from array import array
from collections.abc import Sequence
from typing import Final

_POLYNOMIAL: Final = 0x82F63B78  # in reversed bit order
_MASK: Final = 0xFFFFFFFF


def _shift(value: int, bits: int) -> int:
    for _ in range(bits):
        value = (value >> 1) ^ (_POLYNOMIAL if value & 1 else 0)
    return value


_BYTE_TABLE: Final = [_shift(value, 8) for value in range(1 << 8)]


def _shift_pair(value: int) -> int:
    half = _BYTE_TABLE[value & 0xFF] ^ (value >> 8)
    return _BYTE_TABLE[half & 0xFF] ^ (half >> 8)


@functools.cache
def _build_pair_table() -> Sequence[int]:
    """Build the two-byte table on first use, because it is too slow to build at import."""
    return [_shift_pair(value) for value in range(1 << 16)]


def update(crc: int, data: bytes) -> int:
    """Extend the checksum `crc` with `data`. Start with 0."""
    pairs = array("H", data[: len(data) & ~1])
    if sys.byteorder == "big":
        pairs.byteswap()
    table = _build_pair_table()
    crc ^= _MASK
    for pair in pairs:
        crc = table[(crc ^ pair) & 0xFFFF] ^ (crc >> 16)
    if len(data) & 1:
        crc = _BYTE_TABLE[(crc ^ data[-1]) & 0xFF] ^ (crc >> 8)
    return crc ^ _MASK
