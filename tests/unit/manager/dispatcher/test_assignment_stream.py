"""Tests for the content and timing of the Assignments stream."""

import asyncio

from swarmd import api
from tests.support.objects import builders
from tests.unit.manager.dispatcher.agents import (
    ASSIGNED,
    COMPLETE,
    INCREMENTAL,
    RUNNING,
    Cluster,
    assigned,
    run_pending,
    sent_task_ids,
    with_timeout,
)


async def test_complete_message_is_followed_by_incremental_messages(
    cluster: Cluster,
) -> None:
    agent = await cluster.agent()
    await agent.register()
    first, second = assigned(), assigned()
    await cluster.create("tasks", first, assigned("n2"), assigned(state=api.TaskState.PENDING))
    stream = agent.assignments()
    full = await with_timeout(anext(stream))
    assert (COMPLETE, "", "1") == (full.type, full.applies_to, full.results_in)
    assert {first.id} == sent_task_ids(full)
    cluster.clock.advance(seconds=1)
    await cluster.create("tasks", second)
    update = await with_timeout(anext(stream))
    assert (INCREMENTAL, "1", "2") == (update.type, update.applies_to, update.results_in)
    assert {second.id} == sent_task_ids(update)


async def test_task_is_sent_when_it_gets_assigned(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    task = builders.task(state=api.TaskState.PENDING)
    await cluster.create("tasks", task)
    stream = agent.assignments()
    assert set() == sent_task_ids(await with_timeout(anext(stream)))
    cluster.clock.advance(seconds=1)

    def assign(copy: api.Task) -> None:
        copy.node_id, copy.status.state = "n1", ASSIGNED

    await cluster.edit("tasks", task.id, assign)
    assert {task.id} == sent_task_ids(await with_timeout(anext(stream)))


async def test_rapid_changes_are_batched(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    stream = agent.assignments()
    await with_timeout(anext(stream))
    tasks = [assigned() for _ in range(5)]
    waiting = asyncio.ensure_future(anext(stream))
    for task in tasks:
        await cluster.create("tasks", task)
        await run_pending()
    assert not waiting.done()
    cluster.clock.advance(seconds=0.1)
    assert {task.id for task in tasks} == sent_task_ids(await with_timeout(waiting))


async def test_full_batch_is_sent_immediately(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    stream = agent.assignments()
    await with_timeout(anext(stream))
    tasks = [assigned() for _ in range(120)]
    await cluster.create("tasks", *tasks)
    waiting = asyncio.ensure_future(anext(stream))
    await run_pending()
    first = await with_timeout(waiting)
    assert 100 == len(first.changes)
    cluster.clock.advance(seconds=1)
    rest = await with_timeout(anext(stream))
    assert {task.id for task in tasks} == sent_task_ids(first) | sent_task_ids(rest)


async def test_reported_status_is_not_sent_back(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    task, other = assigned(), assigned()
    await cluster.create("tasks", task)
    stream = agent.assignments()
    await with_timeout(anext(stream))
    await agent.report((task, RUNNING))
    await cluster.wait(lambda: cluster.task(task).status.state == RUNNING)
    cluster.clock.advance(seconds=1)
    await cluster.create("tasks", other)
    assert {other.id} == sent_task_ids(await with_timeout(anext(stream)))


async def test_secret_is_sent_with_task_and_removed_when_it_finishes(
    cluster: Cluster,
) -> None:
    agent = await cluster.agent()
    await agent.register()
    secret, unused = builders.secret(), builders.secret()
    task = assigned()
    task.spec.container.secrets.add(secret_id=secret.id)
    await cluster.create("secrets", secret, unused)
    await cluster.create("tasks", task)
    stream = agent.assignments()
    full = await with_timeout(anext(stream))
    assert [secret.id] == [c.assignment.secret.id for c in full.changes if c.assignment.secret.id]
    assert b"hidden" == full.changes[0].assignment.secret.spec.data
    await agent.report((task, api.TaskState.COMPLETE))
    await cluster.wait(lambda: cluster.task(task).status.state == api.TaskState.COMPLETE)
    cluster.clock.advance(seconds=1)
    update = await with_timeout(anext(stream))
    removed = [c.assignment.secret.id for c in update.changes]
    assert [secret.id] == removed
    assert api.AssignmentChange.AssignmentAction.REMOVE == update.changes[0].action


async def test_legacy_stream_sends_all_tasks_on_each_change(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()
    first, second = assigned(), assigned()
    await cluster.create("tasks", first)
    request = api.TasksRequest(session_id=agent.session_id)
    stream = cluster.dispatcher.Tasks(request, agent.context)
    assert [first.id] == [task.id for task in (await with_timeout(anext(stream))).tasks]
    cluster.clock.advance(seconds=1)
    await cluster.create("tasks", second)
    task_ids = {task.id for task in (await with_timeout(anext(stream))).tasks}
    assert {first.id, second.id} == task_ids
