"""Parse human-readable sizes."""

import re
from decimal import Decimal
from typing import Final

MAX_BYTES: Final = (1 << 63) - 1
_UNITS: Final = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40, "p": 1 << 50}
_SIZE: Final = re.compile(r"(\d+(?:\.\d+)?|\.\d+) ?([kmgtp]?)(?:i?b)?", re.ASCII)


def read_size(text: str) -> int:
    """Convert a size such as 512m or 1.5 GiB to bytes, or raise ValueError. Units are binary."""
    match = _SIZE.fullmatch(text.strip().lower())
    if match is None:
        raise ValueError("not a size such as 512m or 1.5g")
    size = int(Decimal(match[1]) * _UNITS[match[2]])
    if size > MAX_BYTES:
        raise ValueError(f"more than {MAX_BYTES} bytes")
    return size
