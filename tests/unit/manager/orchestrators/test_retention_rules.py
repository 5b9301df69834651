"""What the collectors keep, and when they delete the rest."""

import asyncio
from random import Random

import pytest

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.revisions_pb2 import Revision, StackHistory
from swarmd.errors import UnavailableError
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add, edit
from tests.unit.manager.orchestrators.reaping import (
    finished_tasks,
    job,
    reaping,
    remaining_ids,
    sweep,
)
from workers.manager.features.old_versions import VersionCollector
from workers.manager.orchestrators.reaper import Reaper

State = api.TaskState


def ids(*tasks):
    return {task.id for task in tasks}


def attached(*addresses):
    return [{"network": {"driver_state": {"name": networks.NODES}}, "addresses": addresses}]


async def run_pending():
    for _ in range(40):
        await asyncio.sleep(0)


# Tasks


async def test_new_task_expires_the_oldest_of_its_slot():
    web = builders.service()
    old = finished_tasks(web, 2)
    async with reaping(web, *old, history=2) as (store, clock):
        await add(store, new := builders.task(web))
        await sweep(clock)
        assert ids(old[1], new) == remaining_ids(store)


@pytest.mark.parametrize(
    "fields",
    [{"state": State.FAILED}, {"state": State.PENDING, "desired_state": State.SHUTDOWN}],
)
async def test_limit_of_zero_deletes_the_only_task_of_a_slot(fields):
    web = builders.service()
    async with reaping(web, builders.task(web, **fields), history=0) as (store, _):
        assert set() == remaining_ids(store)


async def test_limit_of_zero_keeps_the_last_task_of_a_job():
    batch = job()
    old = finished_tasks(batch, 3, job_iteration={"index": 2})
    async with reaping(batch, *old, history=0) as (store, _):
        assert ids(old[-1]) == remaining_ids(store)


async def test_completed_task_of_an_earlier_run_is_not_protected():
    batch = job()
    old = finished_tasks(batch, 3, state=State.COMPLETE, job_iteration={"index": 1})
    async with reaping(batch, *old, history=1) as (store, _):
        assert ids(old[-1]) == remaining_ids(store)


async def test_history_of_a_global_service_ignores_other_services_and_nodes():
    web, other = builders.service(replicas=None), builders.service(replicas=None)
    old = finished_tasks(web, 3, slot=0, node_id="a")
    kept = finished_tasks(other, 2, slot=0, node_id="a") + finished_tasks(
        web, 2, slot=0, node_id="b"
    )
    async with reaping(web, other, *old, *kept, history=2) as (store, _):
        assert ids(*old[1:], *kept) == remaining_ids(store)


async def test_history_of_a_replica_spans_its_nodes():
    web = builders.service()
    old, new = (builders.task(web, state=State.RUNNING, node_id=name) for name in "ab")
    async with reaping(web, old, new, history=1) as (store, clock):
        await edit(store, old, lambda task: setattr(task.status, "state", State.FAILED))
        await add(store, builders.task(web, slot=2))
        await sweep(clock)
        assert (False, True) == (old.id in remaining_ids(store), new.id in remaining_ids(store))


async def test_history_of_a_removed_service_is_left_to_the_orchestrator():
    old = finished_tasks(builders.service(), 3)
    async with reaping(*old, history=1) as (store, _):
        assert ids(*old) == remaining_ids(store)


@pytest.mark.parametrize(
    ("addresses", "state", "kept"),
    [
        (["10.0.0.2/24"], State.COMPLETE, False),
        (["10.0.0.2/24"], State.RUNNING, True),
        ([], State.COMPLETE, True),
    ],
)
async def test_finished_attachment_is_deleted_to_free_its_address(addresses, state, kept):
    task = builders.task(state=state, spec={"attachment": {}}, networks=attached(*addresses))
    async with reaping(task) as (store, _):
        assert kept == bool(remaining_ids(store))


async def test_finished_task_with_an_address_stays_in_the_history():
    web = builders.service()
    old = finished_tasks(web, 1, networks=attached("10.0.0.2/24"))
    async with reaping(web, *old) as (store, _):
        assert ids(*old) == remaining_ids(store)


async def test_default_limit_applies_until_the_cluster_is_created():
    web, cluster, clock = builders.service(), builders.cluster(), FakeClock()
    cluster.spec.orchestration.task_history_retention_limit = 2
    async with Store(MemoryBackend(), clock) as store:
        await add(store, web, *finished_tasks(web, 7))
        reaper = asyncio.create_task(Reaper(store, clock, Random(0)).run())
        await sweep(clock)
        assert 5 == len(remaining_ids(store))
        await add(store, cluster)
        await sweep(clock)
        assert 2 == len(remaining_ids(store))
        reaper.cancel()


async def test_end_of_a_scheduled_run_expires_the_runs_beyond_the_history():
    def end_run(stored):
        stored.job_status.job_iteration.index = 3

    batch = job()
    batch.spec.annotations.labels.update({"swarmd.cron": "* * * * *", "swarmd.cron.keep": "1"})
    batch.update_status.state = api.UpdateStatus.UpdateState.COMPLETED
    old = finished_tasks(batch, 1, job_iteration={"index": 2})
    stopping = builders.task(batch, state=State.RUNNING, job_iteration={"index": 1})
    async with reaping(batch, *old, stopping) as (store, clock):
        assert ids(*old, stopping) == remaining_ids(store)
        await edit(store, batch, end_run)
        await sweep(clock)
        assert ids(stopping) == remaining_ids(store)


async def test_deletions_are_collected_for_a_quarter_of_a_second():
    async with reaping() as (store, clock):
        assert 0 == clock.sleepers
        await add(store, task := builders.task(desired_state=State.REMOVE))
        await run_pending()
        assert ids(task) == remaining_ids(store)
        await sweep(clock)
        assert (set(), 0) == (remaining_ids(store), clock.sleepers)


async def test_failed_deletion_is_retried(monkeypatch):
    async def fail(*arguments):
        raise UnavailableError("no quorum")

    async with reaping() as (store, clock):
        await add(store, task := builders.task(desired_state=State.REMOVE))
        with monkeypatch.context() as patch:
            patch.setattr(store._backend, "commit", fail)
            await sweep(clock)
        assert ids(task) == remaining_ids(store)
        await sweep(clock)
        await sweep(clock)
        assert set() == remaining_ids(store)


# Secrets, configs and revisions


@pytest.fixture
async def store():
    """A store with a running collector."""
    async with Store(MemoryBackend(), FakeClock()) as store:
        collector = asyncio.create_task(VersionCollector(store, store.clock, Random(0)).run())
        yield store
        assert not collector.done()
        collector.cancel()


async def advance(store, minutes):
    for _ in range(minutes):
        await store.clock.wait_sleepers()
        store.clock.advance(seconds=60)
    await store.clock.wait_sleepers()


def secret_versions(name, count):
    labels = {"swarmd.version-of": name}
    later = [builders.secret(f"{name}.{number}", labels=labels) for number in range(2, count + 1)]
    return [builders.secret(name), *later]


async def test_unused_secret_version_is_deleted_after_an_hour(store):
    first, used, unused, last = secret_versions("key", 4)
    others = secret_versions("token", 2)
    task = builders.task(spec={"container": {"secrets": [{"secret_id": used.id}]}})
    await add(store, first, used, unused, last, *others, task)
    await advance(store, 60)
    assert 6 == len(store.view().secrets)
    await advance(store, 11)
    assert ids(first, used, last, *others) == ids(*store.view().secrets.find())


async def test_revisions_of_a_removed_service_are_deleted_within_eleven_minutes(store):
    web = builders.service()
    kept = Revision(id="kept", service_id=web.id, number=1)
    await add(store, web, kept, Revision(id="orphan", service_id="removed", number=1))
    await advance(store, 8)
    assert 2 == len(store.view().revisions)
    await advance(store, 3)
    assert ids(kept) == ids(*store.view().revisions.find())


async def test_history_of_an_empty_stack_is_kept_for_an_hour(store):
    await store.update(lambda tx: tx.stack_histories.create(StackHistory(id="shop", name="shop")))
    await advance(store, 60)
    assert 1 == len(store.view().stack_histories)
    await advance(store, 11)
    assert 0 == len(store.view().stack_histories)
