"""Strangers' work takes a part of each turn of the loop.

Refill, burst and debt of a token bucket.
"""

import asyncio
import time
from functools import partial

from swarmd.rpc.throttling import TokenBucket, WorkQueue
from tests.fakes.clock import FakeClock


async def test_slow_work_is_done_in_order_and_others_run_in_between():
    ration, done = WorkQueue(), []

    def work(number):
        time.sleep(0.03)
        done.append(number)

    for number in range(3):
        ration.add(partial(work, number))
    for _ in range(3):
        await asyncio.sleep(0)
        done.append("heartbeat")
    assert [0, "heartbeat", 1, "heartbeat", 2, "heartbeat"] == done


def test_refills_at_the_rate_up_to_the_burst():
    clock = FakeClock()
    bucket = TokenBucket(10, 2, clock.monotonic)
    assert not bucket.spend(1_000)
    clock.advance(seconds=6)  # five of them repay the debt
    assert [True, False] == [bucket.spend(2), bucket.spend(1)]
    clock.advance(seconds=3_600)
    assert [True, False] == [bucket.spend(10), bucket.spend(1)]
