"""Tests for the task reaper."""

import asyncio
from itertools import chain

from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from tests.support.objects import builders
from tests.support.objects.store_helpers import add, edit
from tests.unit.manager.orchestrators.reaping import (
    State,
    finished_tasks,
    job,
    open_store,
    reaping,
    remaining_ids,
    sweep,
    with_timestamp,
)
from workers.manager.orchestrators.reaper import find_expired

Update = api.UpdateStatus.UpdateState


def ids(tasks):
    return {task.id for task in tasks}


async def test_history_limit_includes_running_task():
    web = builders.service()
    old = finished_tasks(web, 7)
    async with reaping(web, *old) as (store, clock):
        assert ids(old[2:]) == remaining_ids(store)
        await add(store, running := builders.task(web, state=State.RUNNING))
        await sweep(clock)
        assert ids([*old[3:], running]) == remaining_ids(store)


async def test_history_is_per_slot():
    web = builders.service()
    async with reaping(
        web, *finished_tasks(web, 4, slot=1), *finished_tasks(web, 4, slot=2), history=3
    ) as (store, _):
        assert [1, 1, 1, 2, 2, 2] == sorted(task.slot for task in store.view().tasks.find())


async def test_global_service_history_is_per_node():
    web = builders.service(replicas=None)
    a = finished_tasks(web, 3, slot=0, node_id="a")
    b = finished_tasks(web, 1, slot=0, node_id="b")
    async with reaping(web, *a, *b, history=2) as (store, _):
        assert ids(a[1:]) | ids(b) == remaining_ids(store)


async def test_max_attempts_overrides_history_limit():
    web = builders.service()
    web.spec.task.restart.max_attempts = 7
    old = finished_tasks(web, 10)
    async with reaping(web, *old, history=2) as (store, _):
        assert ids(old[2:]) == remaining_ids(store)


async def test_negative_limit_keeps_all_tasks():
    web = builders.service()
    async with reaping(web, *finished_tasks(web, 30), history=-1) as (store, _):
        assert 30 == len(remaining_ids(store))


async def test_lowered_limit_applies_to_existing_history():
    web = builders.service()
    old = finished_tasks(web, 5)
    async with reaping(web, *old) as (store, clock):
        cluster = store.view().clusters.find()[0]
        await edit(
            store,
            cluster,
            lambda copy: setattr(copy.spec.orchestration, "task_history_retention_limit", 1),
        )
        await sweep(clock)
        assert ids(old[4:]) == remaining_ids(store)


async def test_running_tasks_are_never_deleted():
    web = builders.service()
    running = [builders.task(web, state=State.RUNNING) for _ in range(4)]
    async with reaping(web, *running, history=0) as (store, _):
        assert ids(running) == remaining_ids(store)


async def test_slot_with_several_running_tasks_is_rechecked():
    web = builders.service()
    running = [with_timestamp(builders.task(web, state=State.RUNNING), n) for n in range(3)]
    async with reaping(web, *running, history=1) as (store, clock):
        await edit(store, running[0], lambda copy: setattr(copy.status, "state", State.SHUTDOWN))
        await add(store, builders.task(web, slot=2))
        await sweep(clock)
        assert running[0].id not in remaining_ids(store)
        assert running[1].id in remaining_ids(store)


async def test_tasks_that_will_never_run_count_as_finished():
    web = builders.service()
    idle = finished_tasks(web, 3, state=State.PENDING)
    async with reaping(web, *idle, history=1) as (store, _):
        assert ids(idle[2:]) == remaining_ids(store)


async def test_removed_task_is_deleted_after_it_stops():
    web = builders.service()
    pending = builders.task(web, state=State.PENDING, desired_state=State.REMOVE)
    running = builders.task(web, state=State.RUNNING, desired_state=State.REMOVE)
    async with reaping(web, pending, running) as (store, clock):
        assert {running.id} == remaining_ids(store)
        await edit(store, running, lambda copy: setattr(copy.status, "state", State.SHUTDOWN))
        await sweep(clock)
        assert set() == remaining_ids(store)


async def test_orphan_without_service_is_deleted_immediately():
    web = builders.service()
    service_task = builders.task(web, state=State.ORPHANED)
    attachment = builders.task(state=State.ORPHANED)
    async with reaping(web, service_task, attachment) as (store, _):
        assert {service_task.id} == remaining_ids(store)


async def test_history_limit_applies_to_jobs():
    batch = job()
    old = finished_tasks(batch, 8, slot=0, job_iteration={"index": 2})
    async with reaping(batch, *old) as (store, _):
        assert ids(old[3:]) == remaining_ids(store)


async def test_pending_job_task_is_kept():
    batch = job()
    lost = builders.task(
        batch, slot=0, node_id="down", state=State.ASSIGNED, desired_state=State.SHUTDOWN
    )
    pending = builders.task(batch, slot=0, state=State.PENDING, desired_state=State.COMPLETE)
    async with reaping(batch, lost, pending, history=1) as (store, _):
        assert ids([lost, pending]) == remaining_ids(store)


async def test_completed_task_of_current_iteration_is_kept():
    batch = job()
    result = finished_tasks(batch, 1, slot=0, state=State.COMPLETE, job_iteration={"index": 2})
    before = finished_tasks(batch, 3, slot=0, state=State.COMPLETE, job_iteration={"index": 1})
    async with reaping(batch, *before, *result, history=0) as (store, _):
        assert ids(result) == remaining_ids(store)


async def test_scheduled_job_keeps_configured_number_of_runs():
    nightly = job()
    nightly.spec.annotations.labels.update({"swarmd.cron": "@daily", "swarmd.cron.keep": "2"})
    nightly.job_status.job_iteration.index = 4
    nightly.update_status.state = Update.UPDATING
    by_run = {
        run: finished_tasks(nightly, 7 if run == 4 else 2, slot=0, job_iteration={"index": run})
        for run in range(1, 5)
    }
    async with reaping(nightly, *chain(*by_run.values())) as (store, clock):
        assert ids([*by_run[2], *by_run[3], *by_run[4][2:]]) == remaining_ids(store)
        await edit(store, nightly, lambda copy: setattr(copy.update_status, "state", Update.PAUSED))
        await sweep(clock)
        assert ids([*by_run[3], *by_run[4][2:]]) == remaining_ids(store)


async def test_full_batch_is_deleted_without_delay():
    web = builders.service()
    removed = [builders.task(web, slot=n, desired_state=State.REMOVE) for n in range(1100)]
    async with reaping(web) as (store, _):
        await add(store, *removed)
        for _ in range(200):
            await asyncio.sleep(0)
        assert set() == remaining_ids(store)


async def test_already_deleted_task_is_ignored():
    web = builders.service()
    task = builders.task(web, desired_state=State.REMOVE)
    async with reaping(web) as (store, clock):
        await add(store, task)
        await asyncio.sleep(0)
        await store.update(lambda tx: tx.tasks.delete(task.id))
        await sweep(clock)
        assert set() == remaining_ids(store)


@given(
    states=st.lists(st.sampled_from([State.RUNNING, State.FAILED, State.COMPLETE]), max_size=10),
    limit=st.integers(-1, 6),
)
def test_oldest_finished_tasks_expire_first(states, limit):
    async def check():
        web = builders.service()
        tasks = [
            with_timestamp(builders.task(web, state=state), n) for n, state in enumerate(states)
        ]
        async with open_store(web, *tasks, history=limit) as (store, _):
            removed, _ = find_expired(store.view(), (web.id, 1))
            finished = [task for task in tasks if task.status.state != State.RUNNING]
            surplus = max(0, len(tasks) - limit) if limit >= 0 else 0
            assert ids(finished[:surplus]) == ids(removed)

    asyncio.run(check())
