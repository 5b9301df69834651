"""Tests for replication lag estimation."""

from workers.manager.membership.lag import Lag


def test_up_to_date_manager_has_no_lag():
    lag = Lag()
    lag.update(7, 7, 0)
    assert 0 == lag.seconds


def test_lag_below_poll_interval_is_ignored():
    lag = Lag()
    for second in range(10):
        lag.update(version=100 * second, newest=100 * second + 1, now=second)
    assert 0 == lag.seconds


def test_lag_grows_while_stalled_and_resets_on_recovery():
    lag = Lag()
    for second in range(10):
        lag.update(version=5, newest=6 + second, now=second)
    assert 9 == lag.seconds
    lag.update(version=16, newest=16, now=10)
    assert 0 == lag.seconds


def test_slow_follower_keeps_its_lag():
    lag = Lag()
    for second in range(30):
        lag.update(version=max(0, second - 8), newest=second + 1, now=second)
        assert second < 8 or lag.seconds >= 7
