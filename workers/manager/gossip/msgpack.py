"""MessagePack, as far as gossip has it: maps of plain values (pure).

It is of the old kind, in which text and bytes are one type; here both are bytes.
"""

from typing import Final

Value = int | bytes | bool | None

_PLAIN: Final[dict[int, Value]] = {0xC0: None, 0xC2: False, 0xC3: True}
# First byte, to how many bytes the number after it has.
_NUMBERS: Final = {0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8}
_SIGNED: Final = {0xD0: 1, 0xD1: 2, 0xD2: 4, 0xD3: 8}
_RAW: Final = {0xC4: 1, 0xC5: 2, 0xC6: 4, 0xD9: 1, 0xDA: 2, 0xDB: 4}
_MAPS: Final = {0xDE: 2, 0xDF: 4}


class Reader:
    """Reads one value after another, from `at` on; raises ValueError for what is none of these."""

    def __init__(self, data: bytes, at: int = 0) -> None:
        self._data = data
        self.offset = at

    def map(self) -> dict[Value, Value]:
        kind = self._number(1)
        if kind in _MAPS:
            length = self._number(_MAPS[kind])
        elif kind & 0xF0 == 0x80:  # noqa: PLR2004
            length = kind & 0x0F
        else:
            raise ValueError(f"no map, but {kind:#x}")
        found: dict[Value, Value] = {}
        for _ in range(length):
            name = self._value()
            found[name] = self._value()
        return found

    def take(self, length: int) -> bytes:
        """So many bytes as they are."""
        end = self.offset + length
        if length < 0 or end > len(self._data):
            raise ValueError("the message ends too early")
        taken, self.offset = self._data[self.offset : end], end
        return taken

    def _value(self) -> Value:
        kind = self._number(1)
        if not 0x80 <= kind < 0xE0:  # noqa: PLR2004 - a positive or negative fixint
            return int.from_bytes([kind], signed=True)
        if kind & 0xE0 == 0xA0:  # noqa: PLR2004
            return self.take(kind & 0x1F)
        if kind in _RAW:
            return self.take(self._number(_RAW[kind]))
        if kind in _NUMBERS:
            return self._number(_NUMBERS[kind])
        if kind in _SIGNED:
            return int.from_bytes(self.take(_SIGNED[kind]), signed=True)
        if kind in _PLAIN:
            return _PLAIN[kind]
        raise ValueError(f"no plain value, but {kind:#x}")

    def _number(self, length: int) -> int:
        return int.from_bytes(self.take(length))
