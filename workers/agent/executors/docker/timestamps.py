"""Parse Docker's RFC 3339 timestamps, such as 2026-01-02T03:04:05.123456789Z."""

import re
from datetime import datetime
from typing import Final

_RFC3339: Final = re.compile(
    r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)", re.ASCII
)

Timestamp = tuple[int, int]
"""Seconds and nanoseconds since the Unix epoch."""


def parse(text: str) -> Timestamp | None:
    """Parse a timestamp, or return None if it is invalid.

    `datetime` does not support nanoseconds, and protobuf's parser is five times slower.
    """
    match = _RFC3339.fullmatch(text)
    if match is None:
        return None
    date_time, fraction, zone = match.groups()
    try:
        seconds = datetime.fromisoformat(
            date_time + ("+00:00" if zone == "Z" else zone)
        ).timestamp()
    except ValueError:
        return None
    return int(seconds), int((fraction or "").ljust(9, "0"))
