"""The times at which certificates are requested."""

from random import Random

import pytest

from swarmd.api.protos.proxy_pb2 import Domain
from workers.manager.features.proxy.schedule import (
    allowed_at,
    count_attempt,
    count_certificate,
    due_at,
    forgets_at,
    warns_at,
)

DAY, HOUR, NOW, CA = 86400, 3600, 1_800_000_000, "https://ca.test/dir"


def issued(days: float, at: float = NOW) -> Domain:
    return Domain(
        issuer=CA, requested_from=CA, not_before=at, not_after=at + days * DAY, attempted_at=at
    )


@pytest.mark.parametrize("days", [6, 45, 64, 90])
def test_renewal_is_due_at_two_thirds_of_the_lifetime(days: int):
    assert due_at(issued(days), CA, NOW, 0) == NOW + days * DAY * 2 / 3


def test_new_name_or_issuer_is_due_at_once():
    assert due_at(Domain(), CA, NOW, 0) <= NOW
    assert due_at(issued(90), "https://other.test/dir", NOW, 0) <= NOW


@pytest.mark.parametrize("seed", range(20))
def test_no_hour_has_more_than_five_failed_validations(seed: int):
    """The operator repeats `proxy enable` at random, which shortens the long delays."""
    rng, now, attempts = Random(seed), NOW, []
    domain = rng.choice([Domain(), issued(6, NOW - 4 * DAY), issued(90, NOW - 60 * DAY)])
    for _ in range(100):
        now = max(now, due_at(domain, CA, now, now + 1 if rng.random() < seed / 19 else 0))
        domain.requested_from, domain.attempted_at = CA, now
        domain.failures += 1
        attempts.append(now)
    assert all(sixth - first >= HOUR for first, sixth in zip(attempts, attempts[5:], strict=False))
    assert attempts[-1] - attempts[-2] <= 6 * HOUR


def test_retry_after_is_obeyed():
    domain = Domain(requested_from=CA, attempted_at=NOW, failures=1, retry_after=NOW + DAY)
    assert due_at(domain, CA, NOW, NOW + 1) == NOW + DAY


def test_clock_that_is_ahead_causes_no_loop():
    domain = issued(90)
    domain.attempted_at = later = NOW + 365 * DAY
    assert due_at(domain, CA, later, 0) == later + 30 * DAY


def test_times_from_a_clock_that_was_ahead_delay_nothing():
    assert due_at(issued(90, NOW + 365 * DAY), CA, NOW, 0) <= NOW


@pytest.mark.parametrize(("days", "remaining"), [(365, 21), (30, 10)])
def test_own_certificate_warns_before_it_expires(days: int, remaining: int):
    assert warns_at(issued(days)) == NOW + (days - remaining) * DAY


def test_unused_name_keeps_its_certificate_and_backoff():
    assert forgets_at(issued(90)) == NOW + 90 * DAY
    assert forgets_at(Domain(attempted_at=NOW, failures=3)) == NOW + DAY


def apply(domain: Domain, values: dict) -> None:
    for field, value in values.items():
        setattr(domain, field, value)


@pytest.mark.parametrize("seed", range(10))
def test_early_attempts_stay_within_the_budget(seed: int):
    rng, now, domain, tokens = Random(seed), NOW, Domain(), 5.0
    for _ in range(100):
        domain.expedited = is_early = rng.random() < seed / 9
        due = max(now, due_at(domain, CA, now, 0))
        tokens, now = min(5, tokens + (due - now) / 720) - 1, due
        apply(domain, count_attempt(domain, CA, now))
        assert tokens > -1e-6
        assert is_early or allowed_at(domain, CA, now) <= now


def test_budget_does_not_delay_the_schedule():
    now, domain, minutes = NOW, Domain(), []
    for _ in range(8):
        now = max(now, due_at(domain, CA, now, 0))
        apply(domain, count_attempt(domain, CA, now))
        minutes.append((now - NOW) / 60)
    assert minutes == [0, 1, 6, 21, 41, 61, 81, 141]


def test_sixth_new_key_waits_for_the_weekly_limit():
    domain = issued(90)
    for _ in range(5):
        assert allowed_at(domain, CA, NOW) <= NOW
        apply(domain, count_attempt(domain, CA, NOW))
        apply(domain, count_certificate(domain, NOW))
    assert allowed_at(domain, CA, NOW) == NOW + 7 * DAY / 5


def test_failed_replacement_of_a_key_is_retried():
    domain = issued(90)
    apply(domain, count_attempt(domain, CA, NOW))
    assert due_at(domain, CA, NOW, 0) == NOW + 60
