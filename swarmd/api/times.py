"""Seconds, as swarmd counts them, to protobuf's Timestamp and Duration and back."""

import re
from datetime import timedelta
from typing import Final

import durationpy
from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

_NANOS: Final = 1_000_000_000
_MOST_SECONDS: Final = ((1 << 63) - 1) // _NANOS  # what Go's time.Duration holds
_GO: Final = re.compile(r"[-+]?(?:0|(?:(?:\d+\.?\d*|\.\d+)(?:[nuµμm]?s|m|h))+)", re.ASCII)


def timestamp(seconds: float) -> Timestamp:
    """That moment, counted from the Unix epoch; before 1970 too."""
    whole, nanos = divmod(_in_nanos(seconds), _NANOS)  # a Timestamp's nanos count forward always
    return Timestamp(seconds=whole, nanos=nanos)


def duration(seconds: float) -> Duration:
    """That long; a negative one has both its parts negative, as protobuf wants it."""
    whole, nanos = divmod(abs(_in_nanos(seconds)), _NANOS)
    sign = -1 if seconds < 0 else 1
    return Duration(seconds=sign * whole, nanos=sign * nanos)


def read_duration(text: str) -> Duration:
    """A duration as Go writes it; raises ValueError, which says what the text is instead.

    durationpy has days, weeks, months and years too: with them, a slip such as 1mm is a month.
    """
    if _GO.fullmatch(text) is None:
        hint = "; the longest unit is h" if re.fullmatch(r"[-+.\w]*\d(?:d|w|y)", text) else ""
        raise ValueError(f"not a duration such as 300ms, 5s or 1h30m{hint}")
    found = durationpy.from_str(text)
    if abs(found.total_seconds()) > _MOST_SECONDS:
        raise ValueError("too long for a duration: 290 years are the most")
    message = Duration()
    message.FromTimedelta(found)
    return message


def format_duration(seconds: float) -> str:
    """So many whole seconds as Go writes them: 1h0m12s."""
    text = str(durationpy.to_str(timedelta(seconds=round(seconds))))
    return "0s" if text == "0" else text


def seconds(message: Timestamp | Duration) -> float:
    """The duration in seconds; an unset message is 0."""
    return message.seconds + message.nanos / _NANOS


def _in_nanos(seconds: float) -> int:
    # The whole seconds apart: as one float, today's date has no room left for nanoseconds.
    whole = int(seconds)
    return whole * _NANOS + round((seconds - whole) * _NANOS)
