"""Tests for duration validation."""

import pytest
from google.protobuf.duration_pb2 import Duration

from swarmd.errors import Status
from tests.unit.manager.control.calls import check_error
from workers.manager.control.durations import nanos


@pytest.mark.parametrize(
    ("seconds", "fraction", "expected"),
    [(0, 0, 0), (1, 5, 1_000_000_005), (-1, -5, -1_000_000_005), (0, -7, -7)],
)
def test_duration_is_converted_to_nanoseconds(seconds: int, fraction: int, expected: int) -> None:
    assert expected == nanos(Duration(seconds=seconds, nanos=fraction))


@pytest.mark.parametrize(
    ("seconds", "fraction", "reason"),
    [
        (1, -1, "seconds and nanos have different signs"),
        (-1, 1, "seconds and nanos have different signs"),
        (315_576_000_001, 0, "seconds out of range"),
        (0, 1_000_000_000, "nanos out of range"),
        (9_223_372_037, 0, "is out of range for time.Duration"),
    ],
)
def test_invalid_duration_has_unknown_status(seconds: int, fraction: int, reason: str) -> None:
    error = check_error(nanos, Duration(seconds=seconds, nanos=fraction))
    assert (Status.UNKNOWN, f"duration: seconds: {seconds}, nanos: {fraction}: {reason}") == error
