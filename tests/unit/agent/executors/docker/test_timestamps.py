"""Tests for parsing Docker's timestamps."""

import pytest

from workers.agent.executors.docker import timestamps

SECONDS = 1_767_323_045


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2026-01-02T03:04:05Z", (SECONDS, 0)),
        ("2026-01-02T03:04:05.123456789Z", (SECONDS, 123_456_789)),
        ("2026-01-02T04:04:05.5+01:00", (SECONDS, 500_000_000)),
        ("2026-01-01T21:34:05-05:30", (SECONDS, 0)),
        ("0001-01-01T00:00:00Z", (-62_135_596_800, 0)),
        ("2026-13-02T03:04:05Z", None),
        ("Error", None),
        ("", None),
    ],
)
def test_parse(text: str, expected: timestamps.Timestamp | None) -> None:
    assert expected == timestamps.parse(text)
