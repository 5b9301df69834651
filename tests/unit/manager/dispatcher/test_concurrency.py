"""Tests for ConcurrencyLimit."""

import asyncio

from workers.manager.dispatcher.concurrency import MAX_PER_ITERATION, ConcurrencyLimit


async def test_work_per_iteration_is_limited() -> None:
    limit, completed = ConcurrencyLimit(), 0

    async def work() -> None:
        nonlocal completed
        async with limit:
            completed += 1

    async with asyncio.TaskGroup() as group:
        for _ in range(10 * MAX_PER_ITERATION):
            group.create_task(work())
        before = 0
        while completed < 10 * MAX_PER_ITERATION:
            await asyncio.sleep(0)
            assert completed - before <= MAX_PER_ITERATION
            before = completed


async def test_cancelled_task_releases_slot() -> None:
    limit = ConcurrencyLimit(1)

    async def work() -> None:
        async with limit:
            pass

    first = asyncio.create_task(work())
    await asyncio.sleep(0)
    first.cancel()
    await asyncio.gather(first, return_exceptions=True)
    async with asyncio.timeout(60):
        await work()
