"""Tests for formatting durations."""

import pytest

from swarmd.ctl.output.render import format_duration

MINUTE, HOUR, DAY = 60, 3600, 86400


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        (0.4, "less than a second"),
        (1, "1 second"),
        (59, "59 seconds"),
        (MINUTE, "about a minute"),
        (59 * MINUTE, "59 minutes"),
        (HOUR, "about an hour"),
        (5 * HOUR, "5 hours"),
        (47 * HOUR, "47 hours"),
        (3 * DAY, "3 days"),
        (20 * DAY, "2 weeks"),
        (70 * DAY, "2 months"),
        (800 * DAY, "2 years"),
    ],
)
def test_duration_format_matches_docker(seconds: float, expected: str) -> None:
    assert expected == format_duration(seconds)
