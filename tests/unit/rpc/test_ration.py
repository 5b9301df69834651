"""Strangers' work takes a part of each turn of the loop."""

import asyncio
import time
from functools import partial

from swarmd.rpc.ration import Ration


async def test_slow_work_is_done_in_order_and_others_run_in_between():
    ration, done = Ration(), []

    def work(number):
        time.sleep(0.03)
        done.append(number)

    for number in range(3):
        ration.add(partial(work, number))
    for _ in range(3):
        await asyncio.sleep(0)
        done.append("heartbeat")
    assert [0, "heartbeat", 1, "heartbeat", 2, "heartbeat"] == done
