"""Tests for missed heartbeats, leader changes and orphaned tasks."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.store import Store
from tests.fakes.clock import FakeClock
from tests.fakes.full_disk import FullDisk
from tests.support.objects import builders
from tests.unit.manager.dispatcher.agents import (
    DOWN,
    READY,
    RUNNING,
    UNKNOWN,
    Cluster,
    assigned,
    drain_stream,
    run_pending,
    state_of,
)
from workers.manager.dispatcher.sessions import (
    NodeNotRegisteredError,
    SessionInvalidError,
)


async def test_heartbeat_returns_cluster_period(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    assert 4.5 <= await agent.heartbeat() <= 5.5
    stored = cluster.store.view().clusters.find()[0]
    period = times.duration(10)
    await cluster.edit(
        "clusters", stored.id, lambda copy: copy.spec.dispatcher.heartbeat_period.CopyFrom(period)
    )
    assert 9.5 <= await agent.heartbeat() <= 10.5


async def test_heartbeat_period_has_minimum(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    stored = cluster.store.view().clusters.find()[0]
    await cluster.edit(
        "clusters", stored.id, lambda copy: copy.spec.dispatcher.heartbeat_period.FromNanoseconds(1)
    )
    assert await agent.heartbeat() > 0.1


async def test_shorter_period_applies_after_next_heartbeat(
    cluster: Cluster,
) -> None:
    """Other calls must not shorten the deadline, because they do not return the new period."""
    agent = await cluster.agent()
    await agent.register()
    period = await agent.heartbeat()
    stored = cluster.store.view().clusters.find()[0]
    short_period = times.duration(1)
    await cluster.edit(
        "clusters",
        stored.id,
        lambda copy: copy.spec.dispatcher.heartbeat_period.CopyFrom(short_period),
    )
    await agent.report()
    await cluster.advance(period)
    assert READY == cluster.node("n1").status.state
    assert await agent.heartbeat() <= 1.5
    await cluster.advance(5)
    await cluster.wait(lambda: state_of(cluster.node("n1")) == (DOWN, "heartbeat failure"))


async def test_heartbeats_keep_node_ready(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    for _ in range(10):
        await cluster.advance(10)
        await agent.heartbeat()
    assert READY == cluster.node("n1").status.state


async def test_node_is_down_after_three_missed_periods(
    cluster: Cluster,
) -> None:
    agent = await cluster.agent()
    await agent.register()
    await cluster.advance(13)
    assert READY == cluster.node("n1").status.state
    await cluster.advance(4)
    await cluster.wait(lambda: state_of(cluster.node("n1")) == (DOWN, "heartbeat failure"))
    with pytest.raises(NodeNotRegisteredError):
        await drain_stream(agent.session)
    with pytest.raises(NodeNotRegisteredError):
        await agent.heartbeat()


async def test_new_leader_moves_nodes_to_unknown_and_after_six_periods_to_down(
    idle: Cluster,
) -> None:
    await idle.agent(state=READY)
    await idle.start()
    message = 'Node moved to "unknown" state due to leadership change in cluster'
    assert (UNKNOWN, message) == state_of(idle.node("n1"))
    await idle.advance(26)
    assert UNKNOWN == idle.node("n1").status.state
    await idle.advance(8)
    message = 'heartbeat failure for node in "unknown" state'
    await idle.wait(lambda: state_of(idle.node("n1")) == (DOWN, message))


async def test_node_is_ready_after_registering_with_new_leader(idle: Cluster) -> None:
    agent = await idle.agent(state=READY)
    await idle.start()
    with pytest.raises(SessionInvalidError):
        await agent.heartbeat()
    await agent.register()
    assert (READY, "") == state_of(idle.node("n1"))


async def test_down_node_stays_down_for_a_new_leader(idle: Cluster) -> None:
    await idle.agent(state=DOWN)
    await idle.start()
    assert DOWN == idle.node("n1").status.state


async def test_tasks_are_orphaned_after_one_day(idle: Cluster) -> None:
    await idle.agent(state=DOWN)
    running, finished = assigned(state=RUNNING), assigned(state=api.TaskState.FAILED)
    await idle.create("tasks", running, finished)
    await idle.start()
    await run_pending()
    idle.clock.advance(seconds=24 * 3600 - 1)
    await run_pending()
    assert RUNNING == idle.task(running).status.state
    idle.clock.advance(seconds=1)
    await idle.wait(lambda: idle.task(running).status.state == api.TaskState.ORPHANED)
    assert api.TaskState.FAILED == idle.task(finished).status.state


async def test_orphaning_is_retried_after_a_failed_write() -> None:
    clock, disk = FakeClock(), FullDisk()
    async with Store(disk, clock) as store:
        cluster = Cluster(store, clock)
        await cluster.create("clusters", builders.cluster())
        await cluster.agent(state=DOWN)
        await cluster.create("tasks", task := assigned(state=RUNNING))
        await cluster.start()
        await run_pending()
        disk.full = True
        clock.advance(seconds=24 * 3600)
        await run_pending()
        assert RUNNING == cluster.task(task).status.state
        disk.full = False
        clock.advance(seconds=60)
        await cluster.wait(lambda: cluster.task(task).status.state == api.TaskState.ORPHANED)
        await cluster.stop()


async def test_reconnected_node_keeps_tasks(idle: Cluster) -> None:
    agent = await idle.agent(state=DOWN)
    task = assigned(state=RUNNING)
    await idle.create("tasks", task)
    await idle.start()
    await agent.register()
    idle.clock.advance(seconds=24 * 3600)
    await run_pending()
    assert RUNNING == idle.task(task).status.state
