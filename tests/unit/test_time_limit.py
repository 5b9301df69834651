"""A time limit means the same on every Python 3.11."""

import asyncio

import pytest

from swarmd.clock import time_limit


async def wait_for_ever(seconds):
    async with time_limit(seconds):
        await asyncio.Event().wait()


async def test_it_times_out_while_a_cancelled_task_cleans_up():
    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            await wait_for_ever(0)

    task = asyncio.create_task(work())
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    assert not task.cancelled()
    assert isinstance(task.exception(), TimeoutError)


@pytest.mark.parametrize("seconds", [None, 0, 60])
async def test_a_cancellation_within_it_stays_one(seconds):
    task = asyncio.create_task(wait_for_ever(seconds))
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
