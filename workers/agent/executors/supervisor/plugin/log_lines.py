"""Split lines of output into parts that a log receiver stores in full."""

from collections.abc import Iterator
from typing import Final

_CONTROL_CHARACTERS: Final = bytes([*range(0x20), 0x7F])
_ESCAPE_BYTES: Final = 4  # rsyslog replaces a tab with #011, and then applies its size limit.
_MAX_CHARACTER_BYTES: Final = 4


def split_line(line: bytes, max_bytes: int, *, escaped: bool) -> Iterator[bytes]:
    """Yield parts of at most `max_bytes`, which must be at least 16, between UTF-8 characters.

    With `escaped`, the limit applies after the receiver has escaped control characters.
    """
    start = 0
    while start < len(line):
        part = line[start : start + max_bytes]
        while escaped and (size := _escaped_size(part)) > max_bytes:
            part = part[: len(part) * max_bytes // size]
        part = part[: character_start(line, start + len(part)) - start]
        start += len(part)
        yield part


def character_start(data: bytes, index: int) -> int:
    """Return the start of the UTF-8 character at an index, or the index if there is none."""
    if index < len(data):
        for start in range(index, max(index - _MAX_CHARACTER_BYTES, -1), -1):
            if data[start] & 0xC0 != 0x80:  # noqa: PLR2004 - not a continuation byte
                return start
    return index


def _escaped_size(data: bytes) -> int:
    controls = len(data) - len(data.translate(None, _CONTROL_CHARACTERS))
    return len(data) + controls * (_ESCAPE_BYTES - 1)
