"""The journal entries recorded for the orchestrators' decisions."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import pytest

from swarmd import api
from swarmd.api import conditions, times
from swarmd.api.protos.journal_pb2 import ListJournalRequest, WatchJournalRequest
from swarmd.rules.lifecycle import memory_restarts
from swarmd.store import WriteTx
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from workers.manager.reports.journal.journal import Journal
from workers.manager.reports.journal.server import JournalApi

_Availability = api.NodeSpec.Availability


class JournalCluster(Cluster):
    """A cluster whose leader keeps a journal."""

    async def start_leader(self) -> None:
        await super().start_leader()
        self._journal = asyncio.create_task(Journal(self.store, self.clock, Random(7)).run())
        await self.settle()

    async def stop(self) -> None:
        journal = getattr(self, "_journal", None)
        if journal is not None:
            journal.cancel()
            await asyncio.gather(journal, return_exceptions=True)
        await super().stop()

    async def read_journal(self, **subject: str) -> list[str]:
        await self.advance(1)
        reply = await JournalApi(self.store).ListJournal(ListJournalRequest(**subject), None)
        return [
            f"{entry.task_count or ''} {entry.what}: {entry.why}".strip() for entry in reply.entries
        ]


def service(replicas: int | None = 2, **policy):
    spec = api.TaskSpec(container=builders.container())
    if policy:
        spec.restart.MergeFrom(api.RestartPolicy(**policy))
    return builders.service(replicas=replicas, task_spec=spec)


@asynccontextmanager
async def start_cluster(web: api.Service, *nodes: api.Node) -> AsyncIterator[JournalCluster]:
    async with JournalCluster() as cluster:
        await cluster.start_leader()
        await cluster.create(*(nodes or [builders.node()]))
        await cluster.create(web)
        await cluster.advance(1)
        yield cluster


@pytest.fixture
async def web():
    return service()


async def test_service_and_task_creation_are_one_entry_each(web):
    async with start_cluster(web) as cluster:
        assert [
            "created: with 2 replicas",
            "2 created: a slot is empty",
        ] == await cluster.read_journal(service_id=web.id)


async def test_scheduled_run_records_start_and_end():
    nightly = builders.service(labels={"swarmd.cron": "* * * * *"})
    nightly.spec.replicated_job.max_concurrent = 1
    nightly.spec.replicated_job.total_completions = 1
    async with start_cluster(nightly) as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await cluster.advance(60)
        lines = await cluster.read_journal(service_id=nightly.id)
        assert ["run: 1 started on schedule", "run: 1 completed after 0s"] == [
            line for line in lines if line.startswith("run: ")
        ]


async def test_restart_records_exit_and_successor(web):
    async with start_cluster(web) as cluster:
        failed = cluster.running(web)[0]
        await cluster.change(failed, _failed(3))
        lines = await cluster.read_journal(task_id=failed.id)
        assert "1 restarted: failed: exit code 3" in lines
        successor = next(task for task in cluster.desired(web) if task.slot == failed.slot)
        assert "1 restarted: failed: exit code 3" in await cluster.read_journal(
            task_id=successor.id
        )


async def test_abandoned_task_records_restart_condition():
    web = service(1, condition=api.RestartPolicy.RestartCondition.NONE)
    async with start_cluster(web) as cluster:
        await cluster.change(cluster.running(web)[0], _failed(3))
        lines = await cluster.read_journal(service_id=web.id)
        assert (
            "1 given up: failed: exit code 3; not restarted: the restart condition is none"
            == lines[-1]
        )


async def test_node_drain_is_recorded_as_restart_reason(web):
    first, second = builders.node(), builders.node()
    async with start_cluster(web, first, second) as cluster:
        node = cluster.get(api.Node(id=cluster.running(web)[0].node_id))
        count = sum(task.node_id == node.id for task in cluster.running(web))
        await cluster.change(node, _availability(_Availability.DRAIN))
        lines = await cluster.read_journal(node_id=node.id)
        assert "drained:" in lines
        assert f"{count} restarted: its node is drained" in lines


async def test_node_failure_is_recorded_as_restart_reason(web):
    async with start_cluster(web) as cluster:
        node = cluster.store.view().nodes.find()[0]
        await cluster.change(node, _node_state(api.NodeStatus.State.DOWN))
        await cluster.advance(15)
        lines = await cluster.read_journal(node_id=node.id)
        assert {"down:", "2 restarted: its node is down"} <= set(lines)


async def test_scale_down_and_removal_are_recorded(web):
    async with start_cluster(web) as cluster:
        web = await cluster.update(web, _replicas(1))
        await cluster.advance(1)
        await cluster.delete(web)
        lines = await cluster.read_journal(service_id=web.id)
        assert "1 stopped: the service was scaled down to 1 replica" in lines
        assert ["removed: requested by user", "1 stopped: its service was removed"] == lines[-2:]


async def test_update_records_replacements_and_outcome(web):
    async with start_cluster(web) as cluster:
        web = await cluster.update(web, lambda spec: spec.task.container.env.append("A=1"))
        await cluster.advance(60)
        version = cluster.get(web).spec_version.index
        lines = await cluster.read_journal(service_id=web.id)
        assert f"updated: to version {version}: env" in lines
        assert 2 == lines.count(f"1 replaced: update to version {version}")
        assert "update: update completed" == lines[-1]


async def test_restart_for_memory_is_not_attributed_to_user(web):
    def exceed_threshold(task):
        task.status.err = memory_restarts.request(2, 1)

    async with start_cluster(web) as cluster:
        await cluster.change(cluster.running(web)[0], exceed_threshold)
        await cluster.advance(10)
        lines = await cluster.read_journal(service_id=web.id)
        assert "1 restarted: it exceeded its memory threshold" in lines


async def test_deleted_task_is_attributed_to_user(web):
    async with start_cluster(web) as cluster:
        await cluster.delete(cluster.running(web)[0])
        assert "1 removed: requested by user" in await cluster.read_journal(service_id=web.id)


async def test_circuit_breaker_transitions_are_recorded():
    web = service(1, condition=api.RestartPolicy.RestartCondition.ANY, delay=times.duration(1))
    async with start_cluster(web) as cluster:
        cluster.behaviour = lambda task: State.FAILED
        await cluster.change(cluster.running(web)[0], _failed(3))
        await cluster.advance(200)
        cluster.behaviour = lambda task: State.RUNNING
        await cluster.advance(400)
        lines = [line.partition(":")[0] for line in await cluster.read_journal(service_id=web.id)]
        transitions = [action for action in lines if action in ("held", "probed", "released")]
        assert ["held", "probed"] == transitions[:2]
        assert "released" == transitions[-1]


async def test_entries_survive_leader_change(web):
    async with start_cluster(web) as cluster:
        before = await cluster.read_journal(service_id=web.id)
        await cluster.start_leader()
        await cluster.change(cluster.running(web)[0], _failed(3))
        after = await cluster.read_journal(service_id=web.id)
        assert before == after[: len(before)]
        assert "1 restarted: failed: exit code 3" == after[-1]


async def test_watch_delivers_each_entry_once_and_resumes(web):
    async with start_cluster(web) as cluster:
        version = cluster.store.version
        stream = JournalApi(cluster.store).WatchJournal(WatchJournalRequest(), None)
        assert [] == list((await anext(stream)).entries)
        for code in (3, 4):
            await cluster.change(cluster.running(web)[0], _failed(code))
            await cluster.advance(6)
        reasons = [(await anext(stream)).entries[0].why for _ in range(2)]
        assert ["failed: exit code 3", "failed: exit code 4"] == reasons
        await stream.aclose()
        resumed = JournalApi(cluster.store).WatchJournal(
            WatchJournalRequest(resume_from=version, service_id=web.id), None
        )
        await anext(resumed)
        assert reasons == [(await anext(resumed)).entries[0].why for _ in range(2)]
        await resumed.aclose()


async def test_placement_records_scheduler_reason():
    web = service(1)
    async with JournalCluster(agent=False) as cluster:
        await cluster.start_leader()
        await cluster.create(web)
        await cluster.settle()
        (task,) = cluster.tasks(web)
        await cluster.store.update(
            partial(_assign, task.id, "other nodes excluded: 1 node is full")
        )
        lines = await cluster.read_journal(task_id=task.id)
        assert "1 placed: other nodes excluded: 1 node is full" == lines[-1]


async def test_identical_decisions_are_merged():
    web = service(10_000)
    async with JournalCluster(agent=False) as cluster:
        await cluster.start_leader()
        await cluster.create(web)
        await cluster.advance(1)
        pages = cluster.store.view().journal.find()
        entries = [entry for page in pages for entry in page.entries]
        created = [entry for entry in entries if entry.what == "created" and entry.task_count]
        assert 10_000 == sum(entry.task_count for entry in created)
        assert sum(page.ByteSize() for page in pages) < 64 << 10


def _assign(task_id: str, reason: str, tx: WriteTx) -> None:
    task = tx.tasks.copy(task_id)
    task.status.state = State.ASSIGNED
    tx.tasks.update(task, reason)


def _failed(code: int):
    def edit(task: api.Task) -> None:
        task.status.state = State.FAILED
        task.status.container.exit_code = code
        task.status.applied_at.CopyFrom(times.timestamp(1))

    return edit


def _availability(value: int):
    def edit(node: api.Node) -> None:
        node.spec.availability = value

    return edit


def _node_state(value: int):
    def edit(node: api.Node) -> None:
        node.status.state = value

    return edit


def _replicas(count: int):
    def edit(spec: api.ServiceSpec) -> None:
        spec.replicated.replicas = count

    return edit


async def test_each_local_restart_is_recorded_once(web):
    async with start_cluster(web) as cluster:
        task = cluster.running(web)[0]
        for count in (2, 2, 3):
            await cluster.change(
                task, lambda t, n=count: conditions.set_local_restarts(t.status, n)
            )
            await cluster.advance(1)
        assert [
            line for line in await cluster.read_journal(task_id=task.id) if "restarted" in line
        ] == [
            "1 restarted: 2 times by its node, without a manager",
            "1 restarted: 1 time by its node, without a manager",
        ]


@pytest.mark.parametrize(
    ("labels", "expected"), [({"swarmd.umask": "077"}, "umask"), ({}, "restart requested")]
)
async def test_option_change_is_distinguished_from_a_restart(web, labels, expected):
    def edit(spec):
        spec.annotations.labels.update(labels)
        spec.task.force_update += 1  # the control API does this if a process option changes

    async with start_cluster(web) as cluster:
        await cluster.update(web, edit)
        lines = await cluster.read_journal(service_id=web.id)
        assert any(expected in line for line in lines)
        assert any("restart requested" in line for line in lines) == (not labels)
