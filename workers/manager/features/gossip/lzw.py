"""A decoder for GIF-style LZW, with 8-bit literals and the least significant bit first."""

from typing import Final

_LITERALS: Final = [bytes([value]) for value in range(256)]
_CLEAR, _END = 256, 257
_MIN_BITS, _MAX_BITS = 9, 12


def decompress(data: bytes, max_bytes: int) -> bytes:
    """Decompress data. Raises ValueError if it is invalid or expands beyond `max_bytes`."""
    output = bytearray()
    table, previous, width = _new_table(), b"", _MIN_BITS
    buffer = bits = 0
    for byte in data:
        buffer |= byte << bits
        bits += 8
        if bits < width:
            continue
        code = buffer & ((1 << width) - 1)
        buffer >>= width
        bits -= width
        if code == _END:
            return bytes(output)
        if code == _CLEAR:
            table, previous, width = _new_table(), b"", _MIN_BITS
            continue
        entry = _lookup(table, code, previous)
        if previous and len(table) < 1 << _MAX_BITS:
            table.append(previous + entry[:1])
        if len(table) == 1 << width and width < _MAX_BITS:
            width += 1
        output += entry
        previous = entry
        if len(output) > max_bytes:
            raise ValueError(f"data decompresses to more than {max_bytes} bytes")
    raise ValueError("LZW data has no end code")


def _new_table() -> list[bytes]:
    return [*_LITERALS, b"", b""]  # placeholders for the clear and end codes


def _lookup(table: list[bytes], code: int, previous: bytes) -> bytes:
    if code < len(table):
        return table[code]
    if code == len(table) and previous:
        return previous + previous[:1]  # the code refers to the entry that it defines
    raise ValueError(f"invalid LZW code {code}")
