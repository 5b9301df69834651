"""The detection of slow and stalled writes."""

import asyncio

import pytest

from swarmd.state.write_behind import SLOW_SECONDS, WriteBehind
from swarmd.system.files.flushing import STALL_SECONDS
from tests.fakes.clock import FakeClock


async def advance(clock: FakeClock, seconds: float) -> None:
    clock.advance(seconds=seconds)
    for _ in range(20):
        await asyncio.sleep(0)


@pytest.mark.parametrize("earlier", [(), (0.25,), (1.0, 0.125), (6.0, 0.125)])
async def test_each_write_is_timed_from_its_own_start(earlier: tuple[float, ...]):
    clock, disk = FakeClock(), asyncio.Semaphore(0)
    writes = WriteBehind("disk", lambda _: disk.acquire(), None, clock, lambda _: None)
    saver = asyncio.create_task(writes.run())
    for seconds in earlier:
        writes.put({"key": seconds})
        await advance(clock, 0)
        for _ in range(int(seconds / 0.125)):
            await advance(clock, 0.125)
        disk.release()
        await advance(clock, 0)
        if writes.problem:
            await advance(clock, 1)  # until the disk is tested again

    writes.put({"key": 0})
    flush = asyncio.create_task(writes.flush())
    await advance(clock, 0)
    for elapsed in range(1, 41):
        await advance(clock, 0.125)
        assert flush.done() == (elapsed * 0.125 >= SLOW_SECONDS)
        assert bool(writes.problem) == (elapsed * 0.125 >= STALL_SECONDS)
    saver.cancel()
    await asyncio.wait([saver])
