"""How old a manager's copy of the store is."""

from workers.manager.monitoring.lag import Lag


def test_a_manager_that_has_what_the_leader_had_is_not_behind():
    lag = Lag()
    lag.update(7, 7, 0)
    assert 0 == lag.seconds


def test_one_that_is_always_a_moment_behind_is_not_late():
    lag = Lag()
    for second in range(10):
        lag.update(version=100 * second, newest=100 * second + 1, now=second)
    assert 0 == lag.seconds


def test_one_that_hangs_gets_later_and_later_and_is_well_once_it_is_back():
    lag = Lag()
    for second in range(10):
        lag.update(version=5, newest=6 + second, now=second)
    assert 9 == lag.seconds
    lag.update(version=16, newest=16, now=10)
    assert 0 == lag.seconds


def test_one_that_follows_slowly_stays_late():
    lag = Lag()
    for second in range(30):
        lag.update(version=max(0, second - 8), newest=second + 1, now=second)
        assert second < 8 or lag.seconds >= 7
