"""Tests for the time-sliced work queue and the token bucket."""

import asyncio
import time
from functools import partial

from swarmd.rpc.throttling import TokenBucket, WorkQueue
from tests.fakes.clock import FakeClock


async def test_queue_runs_in_order_and_yields_to_other_tasks():
    queue, order = WorkQueue(), []

    def work(number):
        time.sleep(0.03)
        order.append(number)

    for number in range(3):
        queue.add(partial(work, number))
    for _ in range(3):
        await asyncio.sleep(0)
        order.append("heartbeat")
    assert [0, "heartbeat", 1, "heartbeat", 2, "heartbeat"] == order


def test_bucket_refills_at_rate_up_to_burst():
    clock = FakeClock()
    bucket = TokenBucket(10, 2, clock.monotonic)
    assert not bucket.spend(1_000)
    clock.advance(seconds=6)  # five of them repay the debt
    assert [True, False] == [bucket.spend(2), bucket.spend(1)]
    clock.advance(seconds=3_600)
    assert [True, False] == [bucket.spend(10), bucket.spend(1)]
