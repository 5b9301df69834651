"""A MessagePack decoder for the subset that gossip uses: maps of scalar values.

Gossip uses the old format, which does not distinguish text from bytes. Both decode to bytes.
"""

from typing import Final

Value = int | bytes | bool | None

_CONSTANTS: Final[dict[int, Value]] = {0xC0: None, 0xC2: False, 0xC3: True}
# These map a type byte to the size of the integer that follows it.
_UNSIGNED: Final = {0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8}
_SIGNED: Final = {0xD0: 1, 0xD1: 2, 0xD2: 4, 0xD3: 8}
_RAW: Final = {0xC4: 1, 0xC5: 2, 0xC6: 4, 0xD9: 1, 0xDA: 2, 0xDB: 4}
_MAPS: Final = {0xDE: 2, 0xDF: 4}


class Reader:
    """A sequential decoder. It raises ValueError for invalid or unsupported data."""

    def __init__(self, data: bytes, offset: int = 0) -> None:
        self._data = data
        self.offset = offset

    def map(self) -> dict[Value, Value]:
        kind = self._read_uint(1)
        if kind in _MAPS:
            length = self._read_uint(_MAPS[kind])
        elif kind & 0xF0 == 0x80:  # noqa: PLR2004
            length = kind & 0x0F
        else:
            raise ValueError(f"expected a map, got type {kind:#x}")
        result: dict[Value, Value] = {}
        for _ in range(length):
            key = self._read_scalar()
            result[key] = self._read_scalar()
        return result

    def take(self, length: int) -> bytes:
        """Read `length` raw bytes."""
        end = self.offset + length
        if length < 0 or end > len(self._data):
            raise ValueError("message is truncated")
        chunk, self.offset = self._data[self.offset : end], end
        return chunk

    def _read_scalar(self) -> Value:
        kind = self._read_uint(1)
        if not 0x80 <= kind < 0xE0:  # noqa: PLR2004 - a positive or negative fixint
            return int.from_bytes([kind], signed=True)
        if kind & 0xE0 == 0xA0:  # noqa: PLR2004
            return self.take(kind & 0x1F)
        if kind in _RAW:
            return self.take(self._read_uint(_RAW[kind]))
        if kind in _UNSIGNED:
            return self._read_uint(_UNSIGNED[kind])
        if kind in _SIGNED:
            return int.from_bytes(self.take(_SIGNED[kind]), signed=True)
        if kind in _CONSTANTS:
            return _CONSTANTS[kind]
        raise ValueError(f"expected a scalar, got type {kind:#x}")

    def _read_uint(self, length: int) -> int:
        return int.from_bytes(self.take(length))
