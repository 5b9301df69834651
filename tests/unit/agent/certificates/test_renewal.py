"""Tests for the certificate renewal schedule."""

from datetime import UTC, datetime
from random import Random

import pytest

from workers.agent.certificates.renewal import renewal_time

HOUR = 3600.0
DAY = 24 * HOUR


def to_datetime(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


@pytest.mark.parametrize("lifetime", [HOUR, DAY, 90 * DAY])
def test_renewal_is_between_50_and_80_percent_of_the_lifetime(lifetime: float):
    """The hour by which a certificate is backdated does not count towards its lifetime."""
    issued = 1_000_000.0
    times = [
        renewal_time(to_datetime(issued - HOUR), to_datetime(issued + lifetime), Random(n))
        for n in range(200)
    ]
    assert all(issued + 0.5 * lifetime <= time <= issued + 0.8 * lifetime for time in times)
    assert max(times) - min(times) > 0.25 * lifetime


def test_very_short_certificate_is_renewed_in_its_second_half():
    assert 50 <= renewal_time(to_datetime(0), to_datetime(100), Random(0)) <= 100
