"""Event waits, cooperative iteration and timeouts."""

import asyncio

import pytest

from swarmd.common.concurrency import (
    OwnedTasks,
    Watched,
    background,
    first_of,
    iter_cooperatively,
    time_limit,
    wait_event,
)
from tests.fakes.clock import FakeClock


async def test_wait_returns_when_the_event_is_set():
    clock, event = FakeClock(), asyncio.Event()
    waiting = asyncio.create_task(wait_event(event, clock, 10))
    await clock.wait_sleepers()
    event.set()
    await waiting
    assert 0 == clock.sleepers


async def test_wait_returns_after_the_timeout():
    clock, event = FakeClock(), asyncio.Event()
    waiting = asyncio.create_task(wait_event(event, clock, 10))
    await clock.wait_sleepers()
    clock.advance(seconds=10)
    await waiting
    assert not event.is_set()


async def test_wait_without_timeout_starts_no_timer():
    clock, event = FakeClock(), asyncio.Event()
    waiting = asyncio.create_task(wait_event(event, clock, None))
    await asyncio.sleep(0)
    assert 0 == clock.sleepers
    event.set()
    await waiting


async def test_cancelled_wait_cancels_its_timer():
    clock = FakeClock()
    waiting = asyncio.create_task(wait_event(asyncio.Event(), clock, 10))
    await clock.wait_sleepers()
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    await asyncio.sleep(0)
    assert 0 == clock.sleepers


async def test_other_tasks_run_between_batches():
    seen: list[int | str] = []

    async def other() -> None:
        seen.append("other")

    running = asyncio.create_task(other())
    async for number in iter_cooperatively(range(5), batch_size=3):
        seen.append(number)  # noqa: PERF401 - the interleaving is under test
    await running
    assert [0, 1, 2, "other", 3, 4] == seen


async def test_empty_iterable_yields_nothing():
    assert [] == [item async for item in iter_cooperatively([])]


async def wait_forever(seconds):
    async with time_limit(seconds):
        await asyncio.Event().wait()


async def test_time_limit_works_during_cancellation_cleanup():
    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            await wait_forever(0)

    task = asyncio.create_task(work())
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    assert not task.cancelled()
    assert isinstance(task.exception(), TimeoutError)


@pytest.mark.parametrize("seconds", [None, 0, 60])
async def test_time_limit_propagates_cancellation(seconds):
    task = asyncio.create_task(wait_forever(seconds))
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()


async def run_forever(cleanups):
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0)
        cleanups.append("finished")


async def fail():
    raise ValueError("broken")


async def test_first_of_returns_after_the_others_have_cleaned_up():
    cleanups = []
    assert 7 == await first_of(run_forever(cleanups), asyncio.sleep(0, 7))
    assert ["finished"] == cleanups


async def test_first_of_raises_the_first_error():
    with pytest.raises(ValueError, match="broken"):
        await first_of(run_forever([]), fail())


async def test_background_error_interrupts_the_block():
    with pytest.raises(ValueError, match="broken"):
        async with background(fail()):
            await asyncio.Event().wait()
    assert 0 == asyncio.current_task().cancelling()


async def test_background_passes_on_the_cancellation_of_its_owner():
    cleanups = []
    with pytest.raises(TimeoutError):
        async with time_limit(0), background(run_forever(cleanups)):
            await asyncio.Event().wait()
    assert ["finished"] == cleanups


async def test_owned_tasks_end_with_their_block():
    cleanups = []
    async with OwnedTasks() as tasks:
        tasks.start(run_forever(cleanups))
        assert 7 == await tasks.start(asyncio.sleep(0, 7))
    assert (["finished"], 0) == (cleanups, len(tasks))


def test_watched_value_notifies_only_if_it_differs():
    watched = Watched(1)
    changed = watched.next
    watched.set(1)
    assert not changed.is_set()
    watched.set(2)
    assert (2, True, False) == (watched.value, changed.is_set(), watched.next.is_set())
