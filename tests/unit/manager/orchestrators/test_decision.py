"""The decision table."""

from dataclasses import replace
from random import Random

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import NodeCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import memory_restarts
from tests.support.objects import builders
from workers.manager.common.placement.causes import Cause
from workers.manager.orchestrators import new_task
from workers.manager.orchestrators.decision import RULES, Action, Situation, decide
from workers.manager.orchestrators.replica_restarts import restart_policy

State = api.TaskState


def situation(*edits, mode="replicated"):
    """Return a healthy task that runs on a ready node, after the edits."""
    service = builders.service("web")
    getattr(service.spec, mode).SetInParent()
    service.spec_version.index = 5
    template = new_task.template(service, None, 0)
    task = new_task.from_template(template, "task", slot=int(mode == "replicated"), node_id="a")
    task.status.state = State.RUNNING
    case = Situation(task, service, builders.node(id="a"), [task])
    for edit in edits:
        case = edit(case) or case
    return case


def exited(case):
    case.task.status.state = State.FAILED


def completed(case):
    case.task.status.state = State.COMPLETE


def interrupted(case):
    tasks.mark_stopped_by_shutdown(case.task.status, case.task.id)


def shut_down(case):
    case.task.desired_state = State.SHUTDOWN


def waiting(case):
    case.task.desired_state = State.READY


def never_restarts(case):
    for spec in (case.task.spec, case.service.spec.task):
        spec.restart.condition = api.RestartPolicy.NONE


def node_down(case):
    case.node.status.state = api.NodeStatus.DOWN


def node_shut_down(case):
    node_down(case)
    case.node.status.message = NodeCondition.SHUT_DOWN.text()


def node_drained(case):
    case.node.spec.availability = api.NodeSpec.DRAIN


def node_paused(case):
    case.node.spec.availability = api.NodeSpec.PAUSE


def kept(case):
    node_down(case)
    return replace(case, wait_message="kept on a (down)")


def slot_draining(case):
    return replace(case, is_slot_draining=True)


def move(reason):
    return lambda case: TaskLabel.MOVE.write(case.task, reason)


def too_large(case):
    case.task.status.err = memory_restarts.request(2, 1)


def add_task(case):
    other = new_task.from_template(case.task, "other", slot=case.task.slot, node_id="b")
    other.status.state, other.desired_state = State.RUNNING, State.RUNNING
    case.slot.append(other)


def moving_in(case):
    add_task(case)
    TaskLabel.MOVED_FROM.write(case.task, "other")


def has_successor(label):
    def edit(case):
        add_task(case)
        label.write(case.slot[-1], case.task.id)

    return edit


def restarted(case):
    case.service.spec_version.index += 1
    case.service.spec.task.force_update += 1


def released(case):
    case.service.spec_version.index += 1
    case.service.spec.task.container.env.append("VERSION=2")


def option_changed(case):
    restarted(case)
    case.service.spec.annotations.labels["swarmd.umask"] = "027"


def rolled_back(case):
    released(case)
    case.service.update_status.state = api.UpdateStatus.ROLLBACK_STARTED


def rollback_undone(case):
    rolled_back(case)
    case.service.previous_spec.SetInParent()
    case.service.previous_spec_version.index = 5


def update_paused(case):
    case.service.update_status.state = api.UpdateStatus.PAUSED


# Most examples also match a later rule, so they fail if the order changes.
EXAMPLES = [
    [situation(exited, shut_down)],
    [
        situation(),
        situation(completed, mode="replicated_job"),
        situation(node_drained, mode="replicated_job"),
    ],
    [situation(kept, released), situation(kept, moving_in, mode="global")],
    [situation(node_shut_down, mode="global_job")],
    [replace(situation(node_drained, mode="global"), is_global_dependency=True)],
    [situation(node_shut_down, mode="global"), situation(node_drained, mode="global_job")],
    [situation(exited, has_successor(TaskLabel.MOVED_FROM), slot_draining)],
    [situation(exited, moving_in, slot_draining), situation(kept, moving_in, slot_draining)],
    [situation(exited, moving_in, node_paused, mode="global")],
    [situation(exited, waiting, node_paused, mode="global")],
    [situation(exited, waiting, moving_in)],
    [
        situation(exited, has_successor(TaskLabel.REPLACES)),
        situation(exited, add_task, update_paused),
    ],
    [
        situation(exited, add_task),
        situation(completed, update_paused),
        situation(node_down, move("restart")),
        situation(exited, node_down, mode="global_job"),
    ],
    [situation(exited, never_restarts), situation(node_down, never_restarts)],
    [situation(node_drained, never_restarts)],
    [
        situation(node_drained, released),
        situation(node_drained, never_restarts, add_task),
        situation(move("restart"), never_restarts),
    ],
    [situation(released)],
]
CAUSES = {
    "exit": (Cause.CRASH, situation(exited)),
    "node is down": (Cause.NODE_LOSS, situation(node_down)),
    "stopped with its node": (Cause.NODE_LOSS, situation(interrupted)),
    "drain": (Cause.MOVE, situation(node_drained)),
    "rebalance": (Cause.MOVE, situation(move("rebalance"))),
    "memory threshold": (Cause.MEMORY_LIMIT, situation(too_large, move("restart"))),
    "restart of the task": (Cause.RESTART, situation(move("restart"))),
    "restart of the service": (Cause.RESTART, situation(restarted)),
    "release": (Cause.RELEASE, situation(released)),
    "rollback": (Cause.ROLLBACK, situation(rolled_back)),
}


@pytest.mark.parametrize(
    ("rule", "cases"),
    list(zip(RULES, EXAMPLES, strict=True)),
    ids=[rule.description for rule in RULES],
)
def test_each_rule_decides_its_examples(rule, cases):
    for case in cases:
        assert rule is next(first for first in RULES if first.applies(case))
        assert rule.action is decide(case)


@pytest.mark.parametrize(("cause", "case"), CAUSES.values(), ids=CAUSES)
def test_only_failures_skip_their_turn_and_only_a_crash_uses_an_attempt(cause, case):
    action = decide(case)
    assert cause is case.cause
    takes_turn = action in (Action.MOVE, Action.UPDATE)
    assert takes_turn == (cause not in (Cause.CRASH, Cause.NODE_LOSS))
    assert takes_turn or action is Action.REPLACE
    restart = restart_policy.next_restart(case.task, case.service, case.node, Random(0))
    assert (not takes_turn and restart.attempt == 1) == (cause is Cause.CRASH)


def test_every_cause_has_an_example():
    assert set(Cause) == {cause for cause, _ in CAUSES.values()}


@pytest.mark.parametrize(
    "edits",
    [[option_changed], [restarted, released], [rollback_undone]],
    ids=lambda edits: edits[0].__name__,
)
def test_change_of_what_runs_is_a_release(edits):
    assert Cause.RELEASE is situation(*edits).cause
