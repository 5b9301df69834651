"""Why a task moves, and the progress that clients derive from its slot."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.rules.lifecycle import moves
from tests.support.objects import builders

State = api.TaskState
Progress = moves.State
NODE = builders.node()
DRAINED = builders.node(availability="DRAIN")
DOWN = builders.node(state="DOWN")


def task(created=0, state=State.RUNNING, desired=State.RUNNING, error="", labels=None, **fields):
    result = builders.task(state=state, desired_state=desired, **fields)
    result.meta.created_at.CopyFrom(times.timestamp(created))
    result.status.err = error
    result.annotations.labels.update(labels or {})
    return result


def failed(created, error):
    return task(created, State.FAILED, State.SHUTDOWN, error)


@pytest.mark.parametrize(
    ("fields", "node", "expected"),
    [
        ({}, NODE, None),
        ({}, DRAINED, "drain"),
        ({}, builders.node(availability="DRAIN", state="DOWN"), None),
        ({"slot": 0}, DRAINED, None),
        ({"job_iteration": {}}, DRAINED, None),
        ({"state": State.STARTING}, DRAINED, None),
        ({"desired": State.SHUTDOWN}, DRAINED, None),
        ({"labels": {"swarmd.move": "rebalance"}}, NODE, "rebalance"),
        ({"labels": {"swarmd.move": "rebalance"}}, DRAINED, "drain"),
        ({"labels": {"swarmd.move": "from a newer release"}}, NODE, "restart"),
    ],
)
def test_reason(fields, node, expected):
    assert expected == moves.reason(task(**fields), node)


@pytest.mark.parametrize(
    ("state", "error", "expected"),
    [
        (State.PENDING, "no suitable node", True),
        (State.PENDING, "", False),
        (State.PENDING, "waiting for node a", False),
        (State.ASSIGNED, "no suitable node", False),
    ],
)
def test_task_is_unschedulable_only_after_the_scheduler_gave_up(state, error, expected):
    assert expected == moves.is_unschedulable(task(state=state, error=error))


@pytest.mark.parametrize(
    ("labels", "node", "expected"),
    [
        ({"swarmd.move": "restart"}, NODE, moves.Outcome(Progress.WAITING)),
        ({"swarmd.move-error": "no room"}, NODE, moves.Outcome(Progress.FAILED, "no room")),
        ({"swarmd.move-error": "no room"}, DRAINED, moves.Outcome(Progress.WAITING)),
    ],
)
def test_move_without_a_replacement_is_waiting_or_cancelled(labels, node, expected):
    old = task(labels=labels)
    assert expected == moves.outcome(old, [old], node)


def test_move_reports_the_newest_replacement_and_the_latest_error():
    old, new = task(10), task(14, State.STARTING)
    slot = [new, failed(13, "third"), old, failed(11, "first"), failed(12, "second")]
    assert moves.Outcome(Progress.MOVING, "third", new) == moves.outcome(old, slot, NODE)


def test_errors_from_before_the_move_are_not_reported():
    old, new = task(10), task(11, State.STARTING)
    slot = [failed(9, "earlier"), failed(10, "earlier"), old, new]
    assert moves.Outcome(Progress.MOVING, "", new) == moves.outcome(old, slot, NODE)


@pytest.mark.parametrize(
    ("node", "expected"), [(NODE, Progress.MOVING), (DOWN, Progress.DONE), (None, Progress.DONE)]
)
def test_move_waits_for_the_old_task_to_stop_if_its_node_can_report_that(node, expected):
    old, new = task(desired=State.SHUTDOWN), task(1)
    assert moves.Outcome(expected, "", new) == moves.outcome(old, [old, new], node)


@pytest.mark.parametrize("is_reaped", [False, True])
@pytest.mark.parametrize(
    ("new", "state", "error"),
    [
        (None, Progress.STOPPED, "crashed"),
        (task(2), Progress.DONE, ""),
        (task(2, State.COMPLETE, State.COMPLETE), Progress.DONE, ""),
        (task(2, State.STARTING), Progress.MOVING, "crashed"),
        (task(2, State.PENDING, error="no room"), Progress.BLOCKED, "no room"),
    ],
    ids=["no replacement", "running", "completed", "starting", "unschedulable"],
)
def test_outcome_after_the_old_task_has_exited(is_reaped, new, state, error):
    old = task(state=State.FAILED)
    slot = filter(None, [None if is_reaped else old, failed(1, "crashed"), new])
    assert moves.Outcome(state, error, new) == moves.outcome(old, slot, NODE)
