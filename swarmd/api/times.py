"""Convert between seconds, protobuf's time types and Go's duration syntax."""

import re
from datetime import timedelta
from typing import Final

import durationpy
from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

NANOS: Final = 1_000_000_000
_MAX_SECONDS: Final = ((1 << 63) - 1) // NANOS  # the limit of Go's time.Duration
LATEST: Final = 253_370_764_800
"""The start of the year 9999, the last one that a date can be formatted in."""
GO_DURATION: Final = re.compile(r"[-+]?(?:0|(?:(?:\d+\.?\d*|\.\d+)(?:[nuµμm]?s|m|h))+)", re.ASCII)


def timestamp(seconds: float) -> Timestamp:
    """Convert a Unix time, which may be negative, to a Timestamp."""
    whole, nanos = divmod(to_nanos(seconds), NANOS)  # a Timestamp's nanos are never negative
    return Timestamp(seconds=whole, nanos=nanos)


def is_valid(message: Timestamp) -> bool:
    """Return whether a timestamp from another host can be displayed in every time zone."""
    return 0 <= message.seconds <= LATEST and 0 <= message.nanos < NANOS


def duration(seconds: float) -> Duration:
    """Convert seconds to a Duration. Protobuf requires both fields to have the same sign."""
    whole, nanos = divmod(abs(to_nanos(seconds)), NANOS)
    sign = -1 if seconds < 0 else 1
    return Duration(seconds=sign * whole, nanos=sign * nanos)


def read_duration(text: str) -> Duration:
    """Parse a Go duration, or raise ValueError.

    The syntax is checked first because durationpy accepts more units, and would read the typo 1mm
    as one month.
    """
    if GO_DURATION.fullmatch(text) is None:
        hint = "; the longest unit is h" if re.fullmatch(r"[-+.\w]*\d(?:d|w|y)", text) else ""
        raise ValueError(f"not a duration such as 300ms, 5s or 1h30m{hint}")
    delta = durationpy.from_str(text)
    if abs(delta.total_seconds()) > _MAX_SECONDS:
        raise ValueError("too long for a duration: the maximum is 290 years")
    message = Duration()
    message.FromTimedelta(delta)
    return message


def format_duration(seconds: float) -> str:
    """Format a duration in Go's syntax, rounded to whole seconds."""
    text = str(durationpy.to_str(timedelta(seconds=round(seconds))))
    return "0s" if text == "0" else text


def seconds(message: Timestamp | Duration) -> float:
    """Convert a Timestamp or Duration to seconds. An unset message is 0."""
    return message.seconds + message.nanos / NANOS


def to_nanos(seconds: float) -> int:
    """Convert seconds to nanoseconds."""
    # Convert the fraction separately: a float cannot represent a current date in nanoseconds.
    whole = int(seconds)
    return whole * NANOS + round((seconds - whole) * NANOS)
