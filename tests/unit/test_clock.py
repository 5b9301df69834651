"""Tests.

Long work lets others in.

A time limit means the same on every Python 3.11.
"""

import asyncio

import pytest

from swarmd.clock import iter_cooperatively, time_limit, wait_event
from tests.fakes.clock import FakeClock


async def test_a_wait_ends_with_the_event_and_leaves_no_sleeper():
    clock, event = FakeClock(), asyncio.Event()
    waiting = asyncio.create_task(wait_event(event, clock, 10))
    await clock.wait_sleepers()
    event.set()
    await waiting
    assert 0 == clock.sleepers


async def test_a_wait_ends_when_its_time_is_over():
    clock, event = FakeClock(), asyncio.Event()
    waiting = asyncio.create_task(wait_event(event, clock, 10))
    await clock.wait_sleepers()
    clock.advance(seconds=10)
    await waiting
    assert not event.is_set()


async def test_a_wait_without_a_time_is_for_the_event_alone():
    clock, event = FakeClock(), asyncio.Event()
    waiting = asyncio.create_task(wait_event(event, clock, None))
    await asyncio.sleep(0)
    assert 0 == clock.sleepers
    event.set()
    await waiting


async def test_a_cancelled_wait_leaves_no_sleeper():
    clock = FakeClock()
    waiting = asyncio.create_task(wait_event(asyncio.Event(), clock, 10))
    await clock.wait_sleepers()
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    await asyncio.sleep(0)
    assert 0 == clock.sleepers


async def test_others_run_after_every_so_many():
    seen: list[int | str] = []

    async def other() -> None:
        seen.append("other")

    running = asyncio.create_task(other())
    async for number in iter_cooperatively(range(5), batch_size=3):
        seen.append(number)  # noqa: PERF401  one by one, as that is what is shown
    await running
    assert [0, 1, 2, "other", 3, 4] == seen


async def test_of_nothing_nothing_comes():
    assert [] == [one async for one in iter_cooperatively([])]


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
