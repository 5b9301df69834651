"""Tests for applying assignments to a node's tasks."""

import asyncio

import pytest

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.state.task_file import TaskFile
from tests.fakes.executor import TaskBehaviour
from tests.support.objects import builders
from tests.unit.agent.tasks.node import Node, complete, count_states, incremental
from workers.agent.executors.errors import InProgressError

State = api.TaskState


@pytest.fixture
def node(tmp_path) -> Node:
    return Node(tmp_path / "tasks.db")


def make_task(**fields) -> api.Task:
    return builders.task(state=State.ASSIGNED, **fields)


async def test_assignments_add_and_remove_tasks(node) -> None:
    first, second = make_task(), make_task()
    async with node.running() as tasks:
        tasks.apply(complete(first))
        tasks.apply(incremental(updates=[second]))
        await node.wait_states(RUNNING=2)
        tasks.apply(incremental(removals=[first]))
        await node.wait_removed(first)
        await node.wait_states(RUNNING=1)
        tasks.apply(complete())
        await node.wait_removed(second)


async def test_start_waits_for_one_sync_before_each_call(node, monkeypatch) -> None:
    task, saved, write = make_task(), [], TaskFile.write

    def record(file, batch):
        if row := batch.get(task.id):
            saved.append(row.parse().task.status.state)
        write(file, batch)

    monkeypatch.setattr(TaskFile, "write", record)
    async with node.running() as tasks:
        await tasks._db.flush()  # the creation of the file
        tasks.apply(complete(task))
        await node.wait_states(RUNNING=1)
    assert [State.PREPARING, State.STARTING] == [state for state in saved if state < State.RUNNING]


async def test_unknown_task_resumes_from_the_manager_status(node) -> None:
    """After the database is lost, running tasks are adopted and exited ones are not restarted."""
    lost, failed = builders.task(state=State.RUNNING), builders.task(state=State.FAILED)
    async with node.running() as tasks:
        tasks.apply(complete(lost, failed))
        await node.wait_states(FAILED=2)
    assert 1 == node.engine.calls["wait", lost.id]
    assert 0 == sum(node.engine.starts.values())


async def test_saved_status_overrides_the_manager_status(node) -> None:
    task = make_task()
    async with node.running() as tasks:
        tasks.apply(complete(task))
        await node.wait_states(RUNNING=1)
    async with node.running() as tasks:
        tasks.apply(complete(task))
        await node.wait_states(RUNNING=1)
    assert 1 == node.engine.starts[task.id]


async def test_task_reassigned_during_removal_starts_again(node) -> None:
    task = make_task()
    async with node.running() as tasks:
        tasks.apply(complete(task))
        await node.wait_states(RUNNING=1)
        node.engine.behaviour = TaskBehaviour(remove_fails=OSError("busy"))
        tasks.apply(complete())
        await node.clock.wait_sleepers()
        tasks.apply(complete(task))
        node.engine.behaviour = TaskBehaviour()
        node.clock.advance(seconds=5)
        await node.wait_states(RUNNING=1)
    assert 2 == node.engine.starts[task.id]


async def test_reassigned_task_is_dropped_by_a_complete_message(node) -> None:
    task = make_task()
    async with node.running() as tasks:
        tasks.apply(complete(task))
        await node.wait_states(RUNNING=1)
        for message in (complete(), complete(task), complete()):
            tasks.apply(message)
        async for _ in tasks.changes():
            if tasks.assigned() or not tasks.known():
                break
        assert [] == tasks.assigned()


async def test_task_waits_for_its_secret_after_an_agent_restart(node) -> None:
    secret = builders.secret()
    reference = api.SecretReference(secret_id=secret.id)
    task = make_task(spec=api.TaskSpec(container=builders.container(secrets=[reference])))
    node.engine.behaviour = TaskBehaviour(prepare_hangs=True)
    async with node.running() as tasks:
        tasks.apply(complete(secret, task))
        await node.wait_states(PREPARING=1)
    node.engine.behaviour = TaskBehaviour()
    async with node.running() as tasks:
        await node.clock.wait_sleepers()
        assert {State.PREPARING: 1} == count_states(tasks)
        tasks.apply(complete(secret, task))  # Retried without advancing the clock.
        await node.wait_states(RUNNING=1)


@pytest.mark.parametrize(("slot", "expected"), [(1, State.SHUTDOWN), (2, State.RUNNING)])
async def test_only_its_replacement_stops_a_task_that_locks_the_data(node, slot, expected) -> None:
    """Docker's managers keep the old task until the new one runs, which needs the lock."""
    service = builders.service()
    old, new = (builders.task(service, state=State.ASSIGNED, slot=number) for number in (1, slot))
    locked = InProgressError(TaskCondition.DATA_LOCKED.text(old.id))
    node.engine.overrides[new.id] = TaskBehaviour(start_fails=locked)
    async with node.running() as tasks:
        tasks.apply(complete(old))
        await node.wait_states(RUNNING=1)
        node.clock.advance(seconds=5)
        tasks.apply(incremental(updates=[new]))
        async with asyncio.timeout(60):
            while node.engine.calls["start", new.id] < 2:  # noqa: ASYNC110 - no event to wait for
                await asyncio.sleep(0.001)
        await node.wait_states(STARTING=1, **{State.Name(expected): 1})
        assert expected == next(task for task in tasks.known() if task.id == old.id).desired_state
