"""Validation of protobuf durations."""

from typing import Final

from google.protobuf.duration_pb2 import Duration

from swarmd.errors import SwarmError

_NANOS: Final = 1_000_000_000
_MAX_SECONDS: Final = 315_576_000_000  # protobuf's limit of 10,000 years
_MAX_NANOS: Final = (1 << 63) - 1  # the limit of Go's time.Duration, about 290 years


class InvalidDurationError(SwarmError):
    """An invalid duration. Its status is UNKNOWN, as in SwarmKit."""


def nanos(duration: Duration) -> int:
    """Convert a duration to exact nanoseconds. Raises InvalidDurationError."""
    problem = _find_problem(duration)
    if problem:
        text = f"seconds: {duration.seconds}, nanos: {duration.nanos}"
        raise InvalidDurationError(f"duration: {text}: {problem}")
    return duration.seconds * _NANOS + duration.nanos


def _find_problem(duration: Duration) -> str:
    if abs(duration.seconds) > _MAX_SECONDS:
        return "seconds out of range"
    if abs(duration.nanos) >= _NANOS:
        return "nanos out of range"
    if duration.seconds * duration.nanos < 0:
        return "seconds and nanos have different signs"
    if abs(duration.seconds * _NANOS + duration.nanos) > _MAX_NANOS:
        return "is out of range for time.Duration"
    return ""
