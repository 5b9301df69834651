"""Refill, burst and debt of a token bucket."""

from swarmd.rpc.token_bucket import TokenBucket
from tests.fakes.clock import FakeClock


def test_refills_at_the_rate_up_to_the_burst():
    clock = FakeClock()
    bucket = TokenBucket(10, 2, clock.monotonic)
    assert not bucket.spend(1_000)
    clock.advance(seconds=6)  # five of them repay the debt
    assert [True, False] == [bucket.spend(2), bucket.spend(1)]
    clock.advance(seconds=3_600)
    assert [True, False] == [bucket.spend(10), bucket.spend(1)]
