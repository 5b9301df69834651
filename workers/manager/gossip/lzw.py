"""LZW as GIF has it, with literals of eight bits and the least significant bit first (pure)."""

from typing import Final

_LITERALS: Final = [bytes([value]) for value in range(256)]
_CLEAR, _END = 256, 257
_FIRST_BITS, _MOST_BITS = 9, 12


def decompress(packed: bytes, max_bytes: int) -> bytes:
    """What was packed; raises ValueError for no LZW, and for more than `most` bytes."""
    found = bytearray()
    table, before, width = _fresh(), b"", _FIRST_BITS
    waiting = bits = 0
    for byte in packed:
        waiting |= byte << bits
        bits += 8
        if bits < width:
            continue
        code = waiting & ((1 << width) - 1)
        waiting >>= width
        bits -= width
        if code == _END:
            return bytes(found)
        if code == _CLEAR:
            table, before, width = _fresh(), b"", _FIRST_BITS
            continue
        entry = _entry(table, code, before)
        if before and len(table) < 1 << _MOST_BITS:
            table.append(before + entry[:1])
        if len(table) == 1 << width and width < _MOST_BITS:
            width += 1
        found += entry
        before = entry
        if len(found) > max_bytes:
            raise ValueError(f"more than {max_bytes} bytes, once they are unpacked")
    raise ValueError("LZW without an end")


def _fresh() -> list[bytes]:
    return [*_LITERALS, b"", b""]  # the last two stand for clear and end


def _entry(table: list[bytes], code: int, before: bytes) -> bytes:
    if code < len(table):
        return table[code]
    if code == len(table) and before:
        return before + before[:1]  # of the string that this very code completes
    raise ValueError(f"LZW has no code {code} yet")
