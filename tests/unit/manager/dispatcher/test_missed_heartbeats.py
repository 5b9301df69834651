"""Silent nodes: down, unknown, and their orphans."""

import pytest

from swarmd import api
from swarmd.api import times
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


async def test_heartbeat_answers_with_the_period_of_the_cluster(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    assert 4.5 <= await agent.heartbeat() <= 5.5
    found = cluster.store.view().clusters.find()[0]
    ten = times.duration(10)
    await cluster.edit(
        "clusters", found.id, lambda own: own.spec.dispatcher.heartbeat_period.CopyFrom(ten)
    )
    assert 9.5 <= await agent.heartbeat() <= 10.5


async def test_no_period_is_so_short_that_all_nodes_would_be_down(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    found = cluster.store.view().clusters.find()[0]
    await cluster.edit(
        "clusters", found.id, lambda own: own.spec.dispatcher.heartbeat_period.FromNanoseconds(1)
    )
    assert await agent.heartbeat() > 0.1


async def test_a_node_has_as_long_as_it_was_told_when_the_period_gets_shorter(
    cluster: Cluster,
) -> None:
    """Whatever else it says meanwhile: only a heartbeat's answer tells it of the new one."""
    agent = await cluster.agent()
    await agent.register()
    told = await agent.heartbeat()
    found = cluster.store.view().clusters.find()[0]
    one = times.duration(1)
    await cluster.edit(
        "clusters", found.id, lambda own: own.spec.dispatcher.heartbeat_period.CopyFrom(one)
    )
    await agent.report()
    await cluster.advance(told)
    assert READY == cluster.node("n1").status.state
    assert await agent.heartbeat() <= 1.5
    await cluster.advance(5)
    await cluster.wait(lambda: state_of(cluster.node("n1")) == (DOWN, "heartbeat failure"))


async def test_node_that_beats_stays_ready(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    for _ in range(10):
        await cluster.advance(10)
        await agent.heartbeat()
    assert READY == cluster.node("n1").status.state


async def test_silent_node_is_down_after_three_periods_and_its_streams_end(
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
    sentence = 'Node moved to "unknown" state due to leadership change in cluster'
    assert (UNKNOWN, sentence) == state_of(idle.node("n1"))
    await idle.advance(26)
    assert UNKNOWN == idle.node("n1").status.state
    await idle.advance(8)
    sentence = 'heartbeat failure for node in "unknown" state'
    await idle.wait(lambda: state_of(idle.node("n1")) == (DOWN, sentence))


async def test_node_that_comes_back_to_a_new_leader_is_ready(idle: Cluster) -> None:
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


async def test_tasks_of_a_node_that_is_down_for_a_day_are_orphans(idle: Cluster) -> None:
    await idle.agent(state=DOWN)
    running, ended = assigned(state=RUNNING), assigned(state=api.TaskState.FAILED)
    await idle.create("tasks", running, ended)
    await idle.start()
    await run_pending()
    idle.clock.advance(seconds=24 * 3600 - 1)
    await run_pending()
    assert RUNNING == idle.task(running).status.state
    idle.clock.advance(seconds=1)
    await idle.wait(lambda: idle.task(running).status.state == api.TaskState.ORPHANED)
    assert api.TaskState.FAILED == idle.task(ended).status.state


async def test_node_that_came_back_keeps_its_tasks(idle: Cluster) -> None:
    agent = await idle.agent(state=DOWN)
    task = assigned(state=RUNNING)
    await idle.create("tasks", task)
    await idle.start()
    await agent.register()
    idle.clock.advance(seconds=24 * 3600)
    await run_pending()
    assert RUNNING == idle.task(task).status.state
