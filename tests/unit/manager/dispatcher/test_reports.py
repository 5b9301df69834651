"""Tests for task, node and volume reports from agents."""

import asyncio

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError, PermissionDeniedError
from swarmd.rules.scheduling import vitals
from swarmd.rules.scheduling.vitals import Vitals
from swarmd.store import Store
from swarmd.store.transaction import MAX_BYTES
from tests.fakes.clock import FakeClock
from tests.fakes.full_disk import FullDisk
from tests.support.objects import builders
from tests.unit.manager.dispatcher.agents import (
    ASSIGNED,
    READY,
    RUNNING,
    Cluster,
    assigned,
    run_pending,
    with_timeout,
)


async def test_status_is_stored_with_applied_by(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    task = assigned()
    await cluster.create("tasks", task)
    await agent.report((task, RUNNING))
    await cluster.wait(lambda: cluster.task(task).status.state == RUNNING)
    status = cluster.task(task).status
    assert ("reported", "manager") == (status.message, status.applied_by)
    assert int(cluster.clock.now()) == status.applied_at.seconds


async def test_state_never_regresses(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    task, probe = assigned(state=RUNNING), assigned()
    await cluster.create("tasks", task, probe)
    await agent.report((task, ASSIGNED), (probe, RUNNING))
    await cluster.wait(lambda: cluster.task(probe).status.state == RUNNING)
    assert RUNNING == cluster.task(task).status.state


async def test_most_advanced_state_in_batch_wins(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    task = assigned()
    await cluster.create("tasks", task)
    await agent.report((task, RUNNING), (task, api.TaskState.PREPARING))
    await cluster.wait(lambda: cluster.task(task).status.state != ASSIGNED)
    assert RUNNING == cluster.task(task).status.state


async def test_foreign_task_fails_whole_request(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    local, foreign = assigned(), assigned("n2")
    await cluster.create("tasks", local, foreign)
    with pytest.raises(PermissionDeniedError, match="not assigned this node"):
        await agent.report((local, RUNNING), (foreign, RUNNING))
    await run_pending()
    assert ASSIGNED == cluster.task(local).status.state


async def test_deleted_task_and_missing_status_are_ignored(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    task = assigned()
    await cluster.create("tasks", task)
    request = api.UpdateTaskStatusRequest(session_id=agent.session_id)
    request.updates.add(task_id="gone", status=api.TaskStatus(state=RUNNING))
    request.updates.add(task_id=task.id)
    request.updates.add(task_id=task.id, status=api.TaskStatus(state=RUNNING))
    await cluster.dispatcher.UpdateTaskStatus(request, agent.context)
    await cluster.wait(lambda: cluster.task(task).status.state == RUNNING)


async def test_unknown_state_is_ignored(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    task, probe = assigned(), assigned()
    await cluster.create("tasks", task, probe)
    await agent.report((task, 9999), (probe, RUNNING))
    await cluster.wait(lambda: cluster.task(probe).status.state == RUNNING)
    assert ASSIGNED == cluster.task(task).status.state


async def test_duplicate_status_is_not_written(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    task, probe = assigned(), assigned()
    await cluster.create("tasks", task, probe)
    await agent.report((task, RUNNING))
    await cluster.wait(lambda: cluster.task(task).status.state == RUNNING)
    version = cluster.task(task).meta.version.index
    await agent.report((task, RUNNING), (probe, RUNNING))
    await cluster.wait(lambda: cluster.task(probe).status.state == RUNNING)
    assert version == cluster.task(task).meta.version.index


async def test_long_status_is_truncated(
    cluster: Cluster,
) -> None:
    agent = await cluster.agent()
    await agent.register()
    verbose, other = assigned(), assigned()
    await cluster.create("tasks", verbose, other)
    status = api.TaskStatus(state=api.TaskState.FAILED, err="begins " + "x" * 3_900_000 + " ends")
    request = api.UpdateTaskStatusRequest(session_id=agent.session_id)
    request.updates.add(task_id=verbose.id, status=status)
    request.updates.add(task_id=other.id, status=api.TaskStatus(state=RUNNING))
    await cluster.dispatcher.UpdateTaskStatus(request, agent.context)
    await cluster.wait(lambda: cluster.task(other).status.state == RUNNING)
    stored = cluster.task(verbose).status
    assert api.TaskState.FAILED == stored.state
    assert stored.err.startswith("begins ")
    assert stored.err.endswith(" ends")
    assert len(stored.err) < 5_000


async def test_status_too_large_for_store_is_dropped(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    large, other = assigned(), assigned()
    large.spec.container.env.append("x" * (MAX_BYTES - 1_000))
    await cluster.create("tasks", large)
    await cluster.create("tasks", other)
    await agent.report((large, RUNNING))
    status = api.TaskStatus(state=RUNNING, message="x" * 4_000)
    request = api.UpdateTaskStatusRequest(session_id=agent.session_id)
    request.updates.add(task_id=large.id, status=status)
    await cluster.dispatcher.UpdateTaskStatus(request, agent.context)
    await agent.report((other, RUNNING))
    await cluster.wait(lambda: cluster.task(other).status.state == RUNNING)
    assert "x" not in cluster.task(large).status.message


async def test_oversized_description_is_rejected(cluster: Cluster) -> None:
    agent = await cluster.agent()
    engine = api.EngineDescription(labels={"a": "x" * 600_000})
    with pytest.raises(InvalidArgumentError, match="too large: the maximum is 524288"):
        await agent.register(engine=engine)


async def test_failed_status_write_is_retried() -> None:
    clock, disk = FakeClock(), FullDisk()
    async with Store(disk, clock) as store:
        cluster = Cluster(store, clock)
        await cluster.create("clusters", builders.cluster())
        await cluster.start()
        agent = await cluster.agent()
        await agent.register()
        first, second = assigned(), assigned()
        await cluster.create("tasks", first, second)
        disk.full = True
        await agent.report((first, api.TaskState.PREPARING), (second, RUNNING))
        await clock.wait_sleepers()
        await run_pending()
        await agent.report((first, RUNNING))  # merged into the batch that awaits a retry
        disk.full = False
        await cluster.advance(10)
        await cluster.wait(lambda: cluster.task(first).status.state == RUNNING)
        assert RUNNING == cluster.task(second).status.state
        await cluster.stop()


async def test_node_unpublish_report_advances_volume_state(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    volume = builders.volume()
    unpublishing = api.VolumePublishStatus.State.PENDING_NODE_UNPUBLISH
    for node_id in ("n1", "n2"):
        volume.publish_status.add(node_id=node_id, state=unpublishing)
    await cluster.create("volumes", volume)
    request = api.UpdateVolumeStatusRequest(session_id=agent.session_id)
    request.updates.add(id=volume.id, unpublished=True)
    await cluster.dispatcher.UpdateVolumeStatus(request, agent.context)
    for _ in range(5):
        await run_pending()
    stored = cluster.store.view().volumes.get(volume.id)
    assert stored is not None
    states = [status.state for status in stored.publish_status]
    assert [api.VolumePublishStatus.State.PENDING_UNPUBLISH, unpublishing] == states


async def test_unchanged_registration_is_not_written(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register(hostname="web-1")
    version = cluster.node("n1").meta.version.index
    await agent.register(hostname="web-1")
    assert version == cluster.node("n1").meta.version.index


async def test_many_nodes_register_at_once(cluster: Cluster) -> None:
    agents = [await cluster.agent(f"node-{number}") for number in range(200)]
    await with_timeout(asyncio.gather(*(agent.register() for agent in agents)))
    assert all(READY == node.status.state for node in cluster.store.view().nodes.find())


async def test_heartbeat_reports_vitals(cluster):
    agent = await cluster.agent()
    await agent.register()
    agent.context.metadata = (vitals.to_metadata(Vitals(35, 1 << 30, 7, 8)),)
    await agent.heartbeat()
    assert {"n1": Vitals(35, 1 << 30, 7, 8)} == cluster.dispatcher.vitals()


@pytest.mark.parametrize(
    "text",
    ["", "35", "101 1 1 1", "-1 1 1 1", "1 99999999999999999999 1 1", "a b c d", "1 1 1 1 1"],
)
async def test_malformed_vitals_are_ignored(cluster, text):
    agent = await cluster.agent()
    await agent.register()
    agent.context.metadata = (("swarmd-vitals", text),)
    await agent.heartbeat()
    assert {} == cluster.dispatcher.vitals()
