"""The restart policy for subprocesses."""

import random

import pytest

from swarmd.supervision.worker_restarts import Limits, RestartTracker

LIMITS = Limits(
    settled_seconds=10,
    failed_starts=5,
    short_lives=10,
    first_backoff_seconds=1,
    longest_backoff_seconds=30,
)


@pytest.fixture
def restarts():
    return RestartTracker(LIMITS, random.Random(1))


def test_first_exit_restarts_immediately(restarts):
    assert 0 == restarts.after_exit(0.1)


def test_repeated_exits_back_off(restarts):
    delays = [restarts.after_exit(0.1) for _ in range(5)]
    assert 0 == delays[0]
    for delay, maximum in zip(delays[1:], [1, 2, 4, 8], strict=True):
        assert maximum / 2 <= delay <= maximum


def test_stable_run_resets_the_backoff(restarts):
    for _ in range(5):
        restarts.after_exit(0.1)
    assert 0 == restarts.after_exit(LIMITS.settled_seconds)


def test_stable_runs_restart_indefinitely(restarts):
    assert [0] * 100 == [restarts.after_exit(60) for _ in range(100)]


def test_consecutive_failed_starts_give_up(restarts):
    delays = [restarts.after_failed_start() for _ in range(LIMITS.failed_starts)]
    assert [False] * 4 + [True] == [delay is None for delay in delays]


def test_failed_start_always_has_a_delay(restarts):
    assert restarts.after_failed_start() >= LIMITS.first_backoff_seconds / 2


def test_successful_start_resets_the_failure_count(restarts):
    for _ in range(LIMITS.failed_starts - 1):
        restarts.after_failed_start()
    restarts.after_exit(60)
    assert restarts.after_failed_start() is not None


def test_consecutive_early_exits_give_up(restarts):
    delays = [restarts.after_exit(0.1) for _ in range(LIMITS.short_lives)]
    assert [False] * 9 + [True] == [delay is None for delay in delays]


def test_backoff_is_capped():
    restarts = RestartTracker(Limits(short_lives=1000, longest_backoff_seconds=3), random.Random(1))
    assert 3 >= max(restarts.after_exit(0.1) for _ in range(100))
