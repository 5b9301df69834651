"""The engine's times as text: 2026-01-02T03:04:05.123456789Z, or with its own zone, `+01:00`."""

import re
from datetime import datetime
from typing import Final

_TEXT: Final = re.compile(
    r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)", re.ASCII
)

Timestamp = tuple[int, int]
"""Seconds since 1970, and nanoseconds."""


def parse(text: str) -> Timestamp | None:
    """Python's own parser knows no nanoseconds; protobuf's takes five times as long."""
    found = _TEXT.fullmatch(text)
    if found is None:
        return None
    whole, fraction, zone = found.groups()
    try:
        seconds = datetime.fromisoformat(whole + ("+00:00" if zone == "Z" else zone)).timestamp()
    except ValueError:
        return None
    return int(seconds), int((fraction or "").ljust(9, "0"))
