"""Work that many ask for at once is done a few at a time."""

import asyncio

from workers.manager.dispatcher.concurrency import MAX_PER_ITERATION, ConcurrencyLimit


async def test_no_more_than_a_few_work_in_one_pass_of_the_loop() -> None:
    limit, done = ConcurrencyLimit(), 0

    async def work() -> None:
        nonlocal done
        async with limit:
            done += 1

    async with asyncio.TaskGroup() as group:
        for _ in range(10 * MAX_PER_ITERATION):
            group.create_task(work())
        before = 0
        while done < 10 * MAX_PER_ITERATION:
            await asyncio.sleep(0)
            assert done - before <= MAX_PER_ITERATION
            before = done


async def test_cancelled_one_gives_its_place_back() -> None:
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
