"""The progress lines of a drain, and how long it waits for a replacement."""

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


@pytest.mark.parametrize(("drain_timeout", "seconds"), [("1m", 600), ("1h", 3600)])
def test_replacement_gets_the_drain_timeout_but_at_least_ten_minutes(drain_timeout, seconds):
    old = task("old", State.SHUTDOWN, State.SHUTDOWN, "a")
    new = task("new", State.STARTING, State.RUNNING, "b")
    new.service_annotations.labels["swarmd.drain-timeout"] = drain_timeout
    move, outcome = moves._Move(old), moves.Outcome(moves.State.MOVING, successor=new)
    verdicts = [
        move.is_hopeless(outcome, [old, new], 100 + age) for age in (0, seconds - 1, seconds)
    ]
    assert [False, False, True] == verdicts
