"""The progress lines of a drain."""

import pytest

from swarmd import api
from swarmd.ctl.rollout import moves
from tests.support.objects import builders

State = api.TaskState


def task(task_id, state, desired, node_id):
    result = api.Task(id=task_id, service_id="db", slot=1, node_id=node_id, desired_state=desired)
    result.service_annotations.name, result.status.state = "db", state
    return result


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ((State.RUNNING, State.SHUTDOWN), (State.PENDING, State.READY, ""), "stopping on a"),
        ((State.RUNNING, State.SHUTDOWN), (State.READY, State.READY, "b"), "stopping on a"),
        ((State.RUNNING, State.RUNNING), (State.STARTING, State.RUNNING, "b"), "starting on b"),
        ((State.SHUTDOWN, State.SHUTDOWN), (State.STARTING, State.RUNNING, "b"), "starting on b"),
        ((State.SHUTDOWN, State.SHUTDOWN), (State.PENDING, State.READY, ""), "waiting for a node"),
    ],
)
async def test_line_names_the_current_step(monkeypatch, capsys, old, new, expected):
    slot = [task("old", *old, "a"), task("new", *new)]
    source = builders.node(id="a")
    source.description.hostname = source.spec.annotations.name = "a"

    async def list_tasks(*_, **__):
        return slot

    async def list_nodes(*_):
        return [source]

    monkeypatch.setattr(moves, "list_tasks", list_tasks)
    monkeypatch.setattr(moves, "list_all", list_nodes)
    await moves._Follower(None, [moves._Move(slot[0])], (), quiet=False)._poll()
    assert f"[0/1] db.1: {expected}\n" == capsys.readouterr().err
