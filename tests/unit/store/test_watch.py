"""Tests for watch events, filters, overflow and resumption."""

import asyncio
from collections.abc import Callable

import pytest

from swarmd import api
from swarmd.errors import Status, SwarmError, UnavailableError
from swarmd.store import (
    Committed,
    Created,
    Deleted,
    Event,
    MemoryBackend,
    Select,
    Store,
    Updated,
    Watcher,
    WatchOverflowError,
    WriteTx,
    history,
    watch,
)
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.store.backends import FailingBackend, GatedBackend


def create(task: api.Task) -> Callable[[WriteTx], api.Task]:
    return lambda tx: tx.tasks.create(task)


def touch(task_id: str) -> Callable[[WriteTx], api.Task]:
    return lambda tx: tx.tasks.update(tx.tasks.copy(task_id))


def delete(task_id: str) -> Callable[[WriteTx], None]:
    return lambda tx: tx.tasks.delete(task_id)


async def add_task(store: Store) -> api.Task:
    return await store.update(create(builders.task()))


async def test_events_arrive_in_order(store: Store) -> None:
    async with store.watch(Select(api.Task)) as watcher:
        old = await add_task(store)
        new = await store.update(touch(old.id))
        await store.update(delete(old.id))
        assert [
            Created(old),
            Committed(1),
            Updated(new, old),
            Committed(2),
            Deleted(new),
            Committed(3),
        ] == await watcher.next()


async def test_transaction_ends_with_one_committed_event(store: Store) -> None:
    tasks = [builders.task() for _ in range(3)]
    async with store.watch(Select(api.Task)) as watcher:
        await store.batch([create(task) for task in tasks])
        assert [*map(Created, tasks), Committed(1)] == await watcher.next()


async def test_next_waits_for_an_event(store: Store) -> None:
    async with store.watch(Select(api.Task)) as watcher:
        waiting = asyncio.create_task(watcher.next())
        await asyncio.sleep(0)
        assert not waiting.done()
        task = await add_task(store)
        assert [Created(task), Committed(1)] == await waiting


async def test_select_by_kind(store: Store) -> None:
    async with store.watch(Select(api.Node), Select(api.Service)) as watcher:
        await add_task(store)
        node = await store.update(lambda tx: tx.nodes.create(builders.node()))
        assert [Created(node), Committed(2)] == await watcher.next()


async def test_select_by_action(store: Store) -> None:
    async with store.watch(Select(api.Task, actions={Deleted})) as watcher:
        task = await add_task(store)
        await store.update(delete(task.id))
        assert [Deleted(task), Committed(2)] == await watcher.next()


async def test_select_by_predicate(store: Store) -> None:
    select = Select(api.Task, where=lambda event: event.object.node_id == "n1")
    async with store.watch(select) as watcher:
        await add_task(store)
        task = await store.update(create(builders.task(node_id="n1")))
        assert [Created(task), Committed(2)] == await watcher.next()


async def test_overlapping_selects_deliver_event_once(store: Store) -> None:
    async with store.watch(Select(api.Task), Select(api.Task, actions={Created})) as watcher:
        task = await add_task(store)
        assert [Created(task), Committed(1)] == await watcher.next()


async def test_select_committed_receives_every_commit(store: Store) -> None:
    async with store.watch(Select(Committed)) as watcher:
        await add_task(store)
        await add_task(store)
        assert [Committed(1), Committed(2)] == await watcher.next()


async def test_view_then_watch_loses_nothing_and_repeats_nothing(clock: FakeClock) -> None:
    backend = GatedBackend()
    backend.open.set()
    async with Store(backend, clock) as store:
        tasks = [builders.task() for _ in range(300)]
        writing = asyncio.create_task(store.batch([create(task) for task in tasks]))
        async with store.watch(Select(Committed)) as commits:
            await commits.next()
        viewed = [task.id for task in store.view().tasks.find()]
        async with store.watch(Select(api.Task)) as watcher:
            await writing
            watched = [
                event.object.id for event in await watcher.next() if isinstance(event, Created)
            ]
        assert [task.id for task in tasks] == viewed + watched
        assert watched


async def test_no_event_before_commit(clock: FakeClock) -> None:
    backend = GatedBackend()
    async with Store(backend, clock) as store, store.watch(Select(api.Task)) as watcher:
        reading = asyncio.create_task(watcher.next())
        writing = asyncio.create_task(add_task(store))
        await backend.commit_started.wait()
        await asyncio.sleep(0)
        assert not reading.done()
        backend.open.set()
        await writing
        assert 2 == len(await reading)


async def test_no_event_for_failed_commit(clock: FakeClock) -> None:
    backend = FailingBackend()
    async with Store(backend, clock) as store, store.watch(Select(api.Task)) as watcher:
        backend.failing = True
        with pytest.raises(UnavailableError):
            await add_task(store)
        backend.failing = False
        task = await add_task(store)
        assert [Created(task), Committed(1)] == await watcher.next()


async def test_overflow_raises_once_and_watch_continues(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "MAX_QUEUE_EVENTS", 10)
    async with store.watch(Select(api.Task)) as watcher:
        for _ in range(10):
            await add_task(store)
        with pytest.raises(WatchOverflowError):
            await watcher.next()
        assert 10 == len(store.view().tasks)
        task = await add_task(store)
        assert [Created(task), Committed(11)] == await watcher.next()


async def test_follow_restarts_after_overflow(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "MAX_QUEUE_EVENTS", 10)
    task_counts: list[int] = []
    overflowed, restarted = asyncio.Event(), asyncio.Event()

    async def body(watcher: Watcher) -> None:
        task_counts.append(len(store.view().tasks))
        if overflowed.is_set():
            restarted.set()
        await overflowed.wait()
        await watcher.next()

    follower = asyncio.create_task(store.follow(body, Select(api.Task)))
    await asyncio.sleep(0)
    for _ in range(20):
        await add_task(store)
    overflowed.set()
    await restarted.wait()
    follower.cancel()
    assert [0, 20] == task_counts


async def test_queue_is_limited_by_bytes(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "MAX_QUEUE_BYTES", 1_000_000)
    async with store.watch(Select(api.Config)) as idle, store.watch(Select(api.Task)) as other:
        for _ in range(9):
            await store.update(lambda tx: tx.configs.create(builders.config(data=bytes(100_000))))
        await add_task(store)
        assert 2 * 9 == len(idle._events)
        await store.update(lambda tx: tx.configs.create(builders.config(data=bytes(100_000))))
        assert [] == idle._events
        with pytest.raises(WatchOverflowError):
            await idle.next()
        assert 2 == len(await other.next())


async def test_closed_watcher_queues_nothing(store: Store) -> None:
    async with store.watch(Select(api.Task)) as watcher:
        pass
    await add_task(store)
    assert [] == watcher._events


async def test_failing_filter_affects_only_its_watcher(store: Store) -> None:
    broken = Select(api.Task, where=lambda event: event.object.no_such_field)
    async with store.watch(broken) as bad, store.watch(Select(api.Task)) as good:
        await add_task(store)
        assert 2 == len(await good.next())
        with pytest.raises(AttributeError):
            await bad.next()


async def test_closing_store_fails_waiting_watchers() -> None:
    store = Store(MemoryBackend(), FakeClock())
    async with store:
        watcher = store.watch(Select(api.Task))
        await watcher.__aenter__()
        waiting = asyncio.create_task(watcher.next())
        await asyncio.sleep(0)
    with pytest.raises(UnavailableError, match="closed"):
        await waiting
    with pytest.raises(UnavailableError, match="closed"):
        await watcher.next()


async def test_watcher_is_async_iterator(store: Store) -> None:
    async with store.watch(Select(api.Task)) as watcher:
        await add_task(store)
        async for events in watcher:
            assert 2 == len(events)
            break


async def resume(store: Store, version: int) -> list[Event]:
    async with store.watch(Select(api.Task), resume_from=version) as watcher:
        await add_task(store)
        return await watcher.next()


async def test_resume_replays_later_commits(store: Store) -> None:
    first, second, third = [await add_task(store) for _ in range(3)]
    assert [
        Created(second),
        Committed(2),
        Created(third),
        Committed(3),
    ] == (await resume(store, first.meta.version.index))[:4]


async def test_replayed_events_equal_the_original_ones(store: Store) -> None:
    def change(tx: WriteTx) -> None:
        tx.tasks.update(tx.tasks.copy(first.id), reason="moved")
        tx.nodes.create(builders.node())
        tx.tasks.delete(second.id)

    selects = Select(api.Task), Select(api.Node)
    async with store.watch(*selects) as watcher:
        first, second = await add_task(store), await add_task(store)
        await store.update(change)
        original = await watcher.next()
    async with store.watch(*selects, resume_from=0) as watcher:
        replayed = await watcher.next()
    assert (8, original) == (len(replayed), replayed)
    assert original[-1].time == replayed[-1].time


async def test_resume_from_zero_replays_all_commits(store: Store) -> None:
    await add_task(store)
    assert 4 == len(await resume(store, 0))


async def test_resume_from_current_version_replays_nothing(store: Store) -> None:
    await add_task(store)
    assert [Committed(2)] == (await resume(store, store.version))[1:]


async def test_resume_from_the_future_is_out_of_order(store: Store) -> None:
    with pytest.raises(SwarmError, match=r"^versions are out of order$") as raised:
        store.watch(Select(api.Task), resume_from=10**9)
    assert Status.UNKNOWN == raised.value.status


@pytest.mark.parametrize("bound", ["MAX_HISTORY_CHANGES", "MAX_HISTORY_BYTES"])
async def test_resume_from_evicted_version_is_rejected(
    store: Store, monkeypatch: pytest.MonkeyPatch, bound: str
) -> None:
    size = {"MAX_HISTORY_CHANGES": 3, "MAX_HISTORY_BYTES": 3 * 140}[bound]
    monkeypatch.setattr(history, bound, size)
    for _ in range(6):
        await add_task(store)
    assert 4 <= len(await resume(store, 4))
    with pytest.raises(SwarmError, match="since version 1 are no longer kept"):
        await resume(store, 1)


async def test_restart_clears_history(clock: FakeClock) -> None:
    backend = MemoryBackend()
    async with Store(backend, clock) as store:
        await add_task(store)
        await add_task(store)
    async with Store(backend, clock) as store:
        with pytest.raises(SwarmError, match="no longer kept"):
            store.watch(Select(api.Task), resume_from=1)
        assert 2 == len(await resume(store, 2))
