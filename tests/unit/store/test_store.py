"""Contract tests for the store: changes are atomic, and durable before they are visible."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.errors import (
    NameConflictError,
    NotFoundError,
    NotLeaderError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
)
from swarmd.store import Backend, MemoryBackend, Store, WriteTx, by
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.store.backends import FailingBackend, GatedBackend, LosableLease


def create(task: api.Task) -> Callable[[WriteTx], api.Task]:
    return lambda tx: tx.tasks.create(task)


def mark_running(task_id: str) -> Callable[[WriteTx], api.Task]:
    def change(tx: WriteTx) -> api.Task:
        task = tx.tasks.copy(task_id)
        task.status.state = api.TaskState.RUNNING
        return tx.tasks.update(task)

    return change


async def test_created_object_is_visible(store: Store) -> None:
    task = await store.update(create(builders.task()))
    assert task is store.view().tasks.get(task.id)
    assert 1 == len(store.view().tasks)


async def test_every_kind_of_object_survives_a_restart(
    reopen: Callable[[], Backend], clock: FakeClock
) -> None:
    objects: dict[str, Any] = {
        "clusters": builders.cluster(),
        "nodes": builders.node(),
        "services": builders.service(),
        "tasks": builders.task(),
        "networks": builders.network(),
        "secrets": builders.secret(),
        "configs": builders.config(),
        "extensions": builders.extension(),
        "resources": builders.resource("kind"),
        "volumes": builders.volume(),
    }

    def create_all(tx: WriteTx) -> None:
        for table, obj in objects.items():
            getattr(tx, table).create(obj)

    async with Store(reopen(), clock) as store:
        await store.update(create_all)
    async with Store(reopen(), clock) as store:
        for table, obj in objects.items():
            assert [obj] == getattr(store.view(), table).find()
        assert 1 == store.version


async def test_versions_continue_after_restart(
    reopen: Callable[[], Backend], clock: FakeClock
) -> None:
    async with Store(reopen(), clock) as store:
        first, second = [await store.update(create(builders.task())) for _ in range(2)]
        await store.update(lambda tx: tx.tasks.delete(first.id))
    async with Store(reopen(), clock) as store:
        assert 3 == store.version
        assert store.view().tasks.get(first.id) is None
        assert 4 == (await store.update(mark_running(second.id))).meta.version.index


async def test_update_sets_store_and_object_versions(store: Store) -> None:
    first = await store.update(create(builders.task()))
    second = await store.update(create(builders.task()))
    assert [1, 2] == [first.meta.version.index, second.meta.version.index]
    assert 2 == store.version


async def test_objects_have_timestamps(store: Store, clock: FakeClock) -> None:
    created = clock.now()
    task = await store.update(create(builders.task()))
    clock.advance(seconds=90)
    task = await store.update(mark_running(task.id))
    assert created == times.seconds(task.meta.created_at)
    assert created + 90 == times.seconds(task.meta.updated_at)


async def test_failed_change_is_rolled_back_and_raises(store: Store) -> None:
    task = builders.task()

    def change(tx: WriteTx) -> None:
        tx.tasks.create(task)
        tx.tasks.delete("missing")

    with pytest.raises(NotFoundError, match="task missing not found"):
        await store.update(change)
    assert store.view().tasks.get(task.id) is None
    assert 0 == store.version


async def test_failed_change_does_not_affect_its_group(store: Store) -> None:
    def fail(tx: WriteTx) -> None:
        tx.services.create(builders.service("taken"))
        message = "no"
        raise SwarmError(message)

    async with asyncio.TaskGroup() as group:
        good = [group.create_task(store.update(create(builders.task()))) for _ in range(2)]
        bad = group.create_task(asyncio.wait([asyncio.create_task(store.update(fail))]))
        late = group.create_task(
            store.update(lambda tx: tx.services.create(builders.service("taken")))
        )
    (failed,) = bad.result()[0]
    assert isinstance(failed.exception(), SwarmError)
    assert {task.result().id for task in good} == {task.id for task in store.view().tasks.find()}
    assert [late.result()] == store.view().services.find()


async def test_change_sees_earlier_changes_in_its_group(store: Store) -> None:
    task = builders.task()
    results = await asyncio.gather(
        store.update(create(task)),
        store.update(mark_running(task.id)),
        store.update(lambda tx: [match.id for match in tx.tasks.find(by.task_state(512))]),
    )
    assert [task.id] == results[2]


async def test_read_only_change_keeps_version(store: Store) -> None:
    assert 0 == await store.update(lambda tx: len(tx.tasks))
    assert 0 == store.version


async def test_identical_update_increments_version(store: Store) -> None:
    task = await store.update(create(builders.task()))
    task = await store.update(lambda tx: tx.tasks.update(tx.tasks.copy(task.id)))
    assert 2 == task.meta.version.index


async def test_batch_returns_result_or_error_for_each_change(store: Store) -> None:
    service, duplicate = builders.service("web"), builders.service("WEB")
    changes = [lambda tx, s=s: tx.services.create(s).id for s in (service, duplicate)]
    first, second = await store.batch(changes)
    assert service.id == first
    assert isinstance(second, NameConflictError)
    assert 1 == len(store.view().services)


async def test_empty_batch(store: Store) -> None:
    assert [] == await store.batch([])


async def test_batch_raises_unexpected_exceptions(store: Store) -> None:
    with pytest.raises(ZeroDivisionError):
        await store.batch([lambda tx: 1 // len(tx.tasks), create(builders.task())])
    assert 1 == len(store.view().tasks)


async def test_large_batch_uses_few_transactions(store: Store) -> None:
    tasks = [builders.task() for _ in range(401)]
    await store.batch([create(task) for task in tasks])
    assert 401 == len(store.view().tasks)
    assert 3 == store.version


async def test_batch_starts_a_new_transaction_before_the_size_limit(store: Store) -> None:
    configs = [builders.config(data=bytes(400_000)) for _ in range(5)]
    await store.batch([lambda tx, config=config: tx.configs.create(config) for config in configs])
    assert 2 == store.version  # three, then two


async def test_oversized_change_is_rejected(store: Store) -> None:
    config = builders.config(data=bytes(1_600_000))
    with pytest.raises(ResourceExhaustedError, match="too large"):
        await store.update(lambda tx: tx.configs.create(config))
    assert 0 == store.version


async def test_queued_writes_share_one_commit(clock: FakeClock) -> None:
    backend = GatedBackend()
    async with Store(backend, clock) as store, asyncio.TaskGroup() as group:
        group.create_task(store.update(create(builders.task())))
        await backend.commit_started.wait()
        for _ in range(50):
            group.create_task(store.update(create(builders.task())))
        await asyncio.sleep(0)
        backend.open.set()
    assert [1, 50] == backend.sizes


async def test_long_batch_does_not_starve_other_writes(clock: FakeClock) -> None:
    backend = GatedBackend()
    finished = []
    async with Store(backend, clock) as store, asyncio.TaskGroup() as group:
        batch = group.create_task(store.batch([create(builders.task()) for _ in range(900)]))
        batch.add_done_callback(lambda _: finished.append("batch"))
        await backend.commit_started.wait()
        single = group.create_task(store.update(create(builders.task())))
        single.add_done_callback(lambda _: finished.append("single"))
        backend.open.set()
    assert ["single", "batch"] == finished


@contextlib.asynccontextmanager
async def blocked_batch(clock: FakeClock):
    """Start a batch of 900 changes, and block its first commit until the block exits."""
    backend = GatedBackend()
    backend.lease = LosableLease()
    async with Store(backend, clock) as store, asyncio.TaskGroup() as group:
        batch = group.create_task(store.batch([create(builders.task()) for _ in range(900)]))
        await backend.commit_started.wait()
        yield store, backend, batch
        backend.open.set()


async def test_queued_changes_are_rejected_after_losing_lease(clock: FakeClock) -> None:
    async with blocked_batch(clock) as (_, backend, batch):
        backend.lease.is_held = False
    assert [200] == backend.sizes
    assert [NotLeaderError] * 700 == [type(result) for result in batch.result()[200:]]


async def test_step_down_waits_for_the_current_commit(clock: FakeClock) -> None:
    async with blocked_batch(clock) as (store, backend, batch):
        stepping_down = asyncio.create_task(store.step_down())
        await asyncio.sleep(0)
        was_held = backend.lease.held
    await stepping_down
    assert was_held
    assert [api.Task] * 200 + [NotLeaderError] * 700 == list(map(type, batch.result()))


async def test_retired_store_rejects_all_writes(clock: FakeClock) -> None:
    async with Store(MemoryBackend(), clock) as store:
        async with store.lead(), store.freeze() as snapshot:
            pending = asyncio.ensure_future(store.update(create(builders.task())))
            await asyncio.sleep(0)
            store.retire()
            with pytest.raises(NotLeaderError):
                await pending
        assert (0, True, False) == (len(snapshot.rows), store.retired, store.is_writable)
        with pytest.raises(NotLeaderError):
            await store.update(create(builders.task()))
        with pytest.raises(NotLeaderError):
            async with store.pause_writes():
                raise AssertionError("a data key could change")


async def test_nothing_is_visible_before_it_is_durable(clock: FakeClock) -> None:
    backend = GatedBackend()
    task = builders.task()
    async with Store(backend, clock) as store:
        update = asyncio.create_task(store.update(create(task)))
        await backend.commit_started.wait()
        assert store.view().tasks.get(task.id) is None
        assert 0 == store.version
        backend.open.set()
        await update
        assert store.view().tasks.get(task.id) is not None


async def test_view_is_stable_until_next_await(store: Store) -> None:
    update = asyncio.create_task(store.update(create(builders.task())))
    tx = store.view()
    assert len(tx.tasks) == len(tx.tasks.find())
    await update
    assert 1 == len(tx.tasks)


async def test_cancellation_during_commit_keeps_write_atomic(clock: FakeClock) -> None:
    backend = GatedBackend()
    service, task = builders.service(), builders.task()

    def create_both(tx: WriteTx) -> None:
        tx.services.create(service)
        tx.tasks.create(task)

    async with Store(backend, clock) as store:
        update = asyncio.create_task(store.update(create_both))
        await backend.commit_started.wait()
        update.cancel()
        await asyncio.wait([update])
        backend.open.set()
        await store.update(create(builders.task()))
        assert store.view().services.get(service.id)
        assert store.view().tasks.get(task.id)


async def test_cancellation_while_queued_discards_change(clock: FakeClock) -> None:
    backend = GatedBackend()
    task = builders.task()
    async with Store(backend, clock) as store:
        first = asyncio.create_task(store.update(create(builders.task())))
        await backend.commit_started.wait()
        second = asyncio.create_task(store.update(create(task)))
        await asyncio.sleep(0)
        second.cancel()
        backend.open.set()
        await asyncio.wait([first, second])
        assert store.view().tasks.get(task.id) is None


async def test_backend_failure_leaves_store_unchanged(clock: FakeClock) -> None:
    backend = FailingBackend()
    async with Store(backend, clock) as store:
        kept = await store.update(create(builders.task()))
        backend.failing = True
        with pytest.raises(UnavailableError, match="on fire"):
            await store.update(mark_running(kept.id))
        assert [kept] == store.view().tasks.find(by.task_state(api.TaskState.NEW))
        assert [] == store.view().tasks.find(by.task_state(api.TaskState.RUNNING))
        backend.failing = False
        updated = await store.update(mark_running(kept.id))
        assert (2, 2) == (updated.meta.version.index, store.version)


async def test_backend_failure_fails_whole_batch(clock: FakeClock) -> None:
    backend = FailingBackend()
    backend.failing = True
    async with Store(backend, clock) as store:
        results = await store.batch([create(builders.task()) for _ in range(250)])
    assert 250 == sum(isinstance(result, UnavailableError) for result in results)


async def test_conflict_with_uncommitted_change_reports_backend_error(clock: FakeClock) -> None:
    backend = FailingBackend()
    backend.failing = True
    async with Store(backend, clock) as store:
        changes = [lambda tx: tx.services.create(builders.service("web")).id] * 2
        assert [True, True] == [
            isinstance(result, UnavailableError) for result in await store.batch(changes)
        ]


async def test_close_drains_queue_and_rejects_new_writes(clock: FakeClock) -> None:
    backend = MemoryBackend()
    store = Store(backend, clock)
    async with store:
        queued = asyncio.create_task(store.update(create(builders.task())))
        await asyncio.sleep(0)
    assert queued.done()
    assert 1 == backend.version
    with pytest.raises(UnavailableError, match="closed"):
        await store.update(create(builders.task()))


async def test_cancelled_writer_fails_pending_callers(clock: FakeClock) -> None:
    backend = GatedBackend()
    store = Store(backend, clock)

    async def use() -> None:
        async with store, asyncio.TaskGroup() as group:
            group.create_task(asyncio.wait_for(store.update(create(builders.task())), 60))
            await backend.commit_started.wait()
            assert store._writer is not None
            store._writer.cancel()

    with pytest.raises(BaseExceptionGroup) as raised:
        await use()
    assert raised.group_contains(UnavailableError, match="closed")


async def test_async_change_is_rejected(store: Store) -> None:
    async def later() -> None:
        """Stand in for a change that would run after its transaction has ended."""

    coroutine = later()
    with pytest.raises(AssertionError, match="plain function"):
        await store.update(lambda tx: coroutine)
    coroutine.close()


async def test_run_fails_when_the_writer_crashes(clock: FakeClock, monkeypatch) -> None:
    async with contextlib.AsyncExitStack() as stack:
        store = await stack.enter_async_context(Store(MemoryBackend(), clock))
        supervision = asyncio.create_task(store.run())
        monkeypatch.setattr(store, "_apply", lambda _: 1 / 0)
        with pytest.raises(UnavailableError):
            await store.update(create(builders.task()))
        with pytest.raises(RuntimeError, match="store writer stopped") as failure:
            await supervision
        assert isinstance(failure.value.__cause__, ZeroDivisionError)
        with pytest.raises(ZeroDivisionError):
            await stack.aclose()
