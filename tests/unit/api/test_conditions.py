"""The text that encodes typed state. Other releases read and write these exact strings."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import conditions, task_labels
from swarmd.api.conditions import NodeCondition, TaskCondition, UpdateCondition
from swarmd.api.task_labels import StartReason, TaskLabel
from swarmd.state.stack_units import StackUnit

ERRORS = {
    "pinned to db1 (down)": TaskCondition.PINNED,
    "kept on db1 (down) for 15s": TaskCondition.KEPT,
    "waiting for db1 to reconnect": TaskCondition.WAITING,
    "its stack is stopped: run `swarmd start shop`": TaskCondition.STACK_STOPPED,
    "its stack has not started in this boot: see `systemctl status a`": TaskCondition.AWAITS_UNIT,
    "its stack cannot start: supervisord (pid 7) runs /a.conf": TaskCondition.STACK_REFUSED,
    "no response from /mnt/a: check its file system or server": TaskCondition.HUNG_PATH,
    "network support is unavailable: no driver": TaskCondition.NO_NETWORK_SUPPORT,
    "command: /bin/web does not exist": TaskCondition.MISSING_PREREQUISITE,
    "port conflict: nginx listens on published port 80/tcp": TaskCondition.PORT_CONFLICT,
    "task: stopped through supervisord": TaskCondition.STOPPED_EXTERNALLY,
    "dir: /srv does not exist": TaskCondition.MISSING_PREREQUISITE,
    "invalid mount: bind source path does not exist: /a": TaskCondition.MISSING_BIND_SOURCE,
    "image: app:1: connection refused": TaskCondition.MISSING_IMAGE,
    "user: no such user": TaskCondition.MISSING_PREREQUISITE,
    "groups: no such group": TaskCondition.MISSING_PREREQUISITE,
    "env-file: /etc/web does not exist": TaskCondition.MISSING_PREREQUISITE,
    "artifact: app: no space left on the disk of /apps": TaskCondition.DISK_FULL,
    "not assigned to this node: secret s1": TaskCondition.MISSING_PAYLOAD,
    "artifact: the setup command exited with 1": TaskCondition.SETUP_FAILED,
    "it is gone, and the task with it": TaskCondition.ENGINE_LOST,
    "the Docker Engine that ran task t": TaskCondition.LOST_WITH,
    "not listening on port 80, although its process is running": TaskCondition.NOT_LISTENING,
    "not listening on port 80 yet": TaskCondition.AWAITS_LISTENER,
    "temporary directory /tmp is full: delete files, or bind a directory there": (
        TaskCondition.TEMPORARY_FULL
    ),
    "lease expired: the node lost contact with the managers": TaskCondition.LEASE_EXPIRED,
    "outcome unknown: the node lost contact with the managers until the job's lease expired": (
        TaskCondition.OUTCOME_UNKNOWN
    ),
    "restart requested: memory use is 9 MiB, above 8 MiB": TaskCondition.MEMORY_EXCEEDED,
    "reload failed: first line\nsecond line": TaskCondition.RELOAD_FAILED,
    "Pool overlaps with other one on this address space": TaskCondition.SUBNET_IN_USE,
    "unclean stop: killed": TaskCondition.UNCLEAN_STOP,
    "listens only on ::1, which published port 80 cannot reach: make the program listen on ::": (
        TaskCondition.LOOPBACK_ONLY
    ),
    "": None,
    "task: non-zero exit (1): pinned to core 1": None,
    "task: the output is gone, and the task with it, too": None,
}
MESSAGES = {
    "reloaded (version 12)": TaskCondition.RELOADED,
    "reloaded (version 12) (local restarts: 1)": TaskCondition.RELOADED,
    "started; its published port does not forward yet": TaskCondition.PORT_PENDING,
    "stopping for node shutdown": TaskCondition.STOPPING,
    "stopped by node shutdown: restart held (exit code 1)": TaskCondition.STOPPED_BY_SHUTDOWN,
    "finished (before the last boot)": TaskCondition.BEFORE_BOOT,
    "terminating (health check failed) (local restarts: 1)": TaskCondition.TERMINATING,
    "started (unhealthy)": TaskCondition.UNHEALTHY,
    "started": None,
}
FAILURE = "due to failure or early termination of task t1"
UPDATES = {
    "waiting for unhealthy task web.1.a to recover": {UpdateCondition.HELD: "web.1.a"},
    "update in progress: watching web.1 for 5 s": {UpdateCondition.MONITORING: "web.1 for 5 s"},
    f"update paused {FAILURE}": {
        UpdateCondition.PAUSED: f" {FAILURE}",
        UpdateCondition.TASK_FAILED: "t1",
    },
    f"update paused {FAILURE}: no spec to roll back to": {
        UpdateCondition.PAUSED: f" {FAILURE}: no spec to roll back to",
        UpdateCondition.TASK_FAILED: "t1",
    },
    f"canary failed {FAILURE}": {UpdateCondition.TASK_FAILED: "t1"},
    "canary running on 1 replica, waiting for promotion": {},
}
NODES = {
    "node is shutting down": NodeCondition.SHUTTING_DOWN,
    "heartbeat failure": NodeCondition.MISSED_HEARTBEATS,
    'heartbeat failure for node in "unknown" state': NodeCondition.MISSED_HEARTBEATS,
    "heartbeat failure: the host is unreachable": NodeCondition.HOST_UNREACHABLE,
    "node was shut down": NodeCondition.SHUT_DOWN,
    "waiting for swarmd to start again": NodeCondition.RESTARTING,
    "node n is already running at h: this state directory is a copy; run": NodeCondition.CLONE,
    "node n was removed from the swarm": NodeCondition.REMOVED,
}
LABELS = [
    (TaskLabel.UPDATE, "swarmd.update", "0", 0),
    (TaskLabel.RELOAD, "swarmd.reload", "1700000000.123456", 1700000000.123456),
    (TaskLabel.RESTART_ATTEMPT, "swarmd.restart.attempt", "3", 3),
    (TaskLabel.RESTART_FAILURES, "swarmd.restart.failures", "2", 2),
    (TaskLabel.RESTART_DELAY, "swarmd.restart.delay", "1.500", 1.5),
    (TaskLabel.UPTIME, "swarmd.uptime", "1.250", 1.25),
    (TaskLabel.RESTART_HELD, "swarmd.restart.held", "60.000", 60),
    (TaskLabel.START_REASON, "swarmd.start-reason", "restart", StartReason.RESTART),
    (TaskLabel.START_REASON, "swarmd.start-reason", "resume", StartReason.RESUME),
    (TaskLabel.AWAITS_BOOT, "swarmd.awaits-boot", "true", True),
    (TaskLabel.SUPERSEDED, "swarmd.superseded", "true", True),
    (TaskLabel.STOPPED, "swarmd.replica-stopped", "true", True),
    (TaskLabel.NODE_LOST, "swarmd.node-lost", "true", True),
    (TaskLabel.EXCLUSIVE, "swarmd.exclusive", "85.000", 85.0),
    (TaskLabel.RUNS_ONCE, "swarmd.runs-once", "true", True),
    (TaskLabel.FAILURE_HOOK, "swarmd.aftermath", "true", True),
    (TaskLabel.PREVIOUS_NODE, "swarmd.previous-node", "n1", "n1"),
    (TaskLabel.LEFT_DATA, "swarmd.left-data", "db stays on n1", "db stays on n1"),
    (TaskLabel.DATA, "swarmd.data", "db.1", "db.1"),
    (TaskLabel.DATA_STAMP, "swarmd.data-stamp", "{}", "{}"),
    (TaskLabel.HOST, "swarmd.host", "n1", "n1"),
    (TaskLabel.SKIPPED_NODES, "swarmd.skipped-nodes", "n1,n2", frozenset({"n2", "n1"})),
    (TaskLabel.REJECTION, "swarmd.rejection", "dir: missing", "dir: missing"),
    (TaskLabel.APART, "swarmd.apart", "true", True),
    (TaskLabel.SKIPPED, "swarmd.skipped", "true", True),
    (TaskLabel.REPLACES, "swarmd.replaces", "t1", "t1"),
    (TaskLabel.MOVED_FROM, "swarmd.moved-from", "t1", "t1"),
    (TaskLabel.MOVE, "swarmd.move", "rebalance", "rebalance"),
    (TaskLabel.MOVE_TO, "swarmd.move-to", "n1", "n1"),
    (TaskLabel.MOVE_ERROR, "swarmd.move-error", "timed out", "timed out"),
]


def held(kind, status):
    return {condition for condition in kind if condition.holds(status)}


@pytest.mark.parametrize(("text", "condition"), ERRORS.items())
def test_released_task_errors(text, condition):
    assert {condition} - {None} == held(TaskCondition, api.TaskStatus(err=text))


def test_lost_task_names_its_engine():
    status = api.TaskStatus(err="the supervisord that ran task t is gone, and the task with it")
    assert {TaskCondition.ENGINE_LOST, TaskCondition.LOST_WITH} == held(TaskCondition, status)
    assert "supervisord" == TaskCondition.LOST_WITH.detail(status)


def test_older_managers_read_the_only_node_as_a_pin():
    status = api.TaskStatus(err="pinned to box (the only node: unsupported platform on 1 node)")
    assert {TaskCondition.PINNED, TaskCondition.ONLY_NODE} == held(TaskCondition, status)


def test_older_managers_read_a_lost_port_as_loopback_only():
    status = api.TaskStatus(err=TaskCondition.LOST_PORT.text("::1", 80, "::"))
    assert status.err.endswith("make the program listen on ::, as its predecessor did")
    assert {TaskCondition.LOOPBACK_ONLY, TaskCondition.LOST_PORT} == held(TaskCondition, status)


def test_older_managers_read_a_lost_drop_in_as_a_refusal():
    unit = StackUnit(stack="app", name="absent.service", uid=0, file="/a.conf", predecessor={})
    status = api.TaskStatus(err=TaskCondition.STACK_REFUSED.text(unit.describe_loss()))
    assert {TaskCondition.STACK_REFUSED, TaskCondition.UNIT_LOST} == held(TaskCondition, status)


@pytest.mark.parametrize(("text", "condition"), MESSAGES.items())
def test_released_task_messages(text, condition):
    assert {condition} - {None} == held(TaskCondition, api.TaskStatus(message=text))


@pytest.mark.parametrize(("text", "details"), UPDATES.items())
def test_released_update_messages(text, details):
    status = api.UpdateStatus(message=text)
    assert details == {found: found.detail(status) for found in held(UpdateCondition, status)}


@pytest.mark.parametrize(("text", "condition"), NODES.items())
def test_released_node_messages(text, condition):
    assert {condition} == held(NodeCondition, api.NodeStatus(message=text))


@pytest.mark.parametrize(("label", "key", "text", "value"), LABELS)
def test_released_labels(label, key, text, value):
    task = api.Task()
    assert (False, label.default) == (label.is_set(task), label.read(task))
    label.write(task, value)
    assert ({key: text}, value) == (dict(task.annotations.labels), label.read(task))
    task_labels.strip_labels(task)
    assert (label is TaskLabel.RELOAD) == label.is_set(task)


def test_data_lock_is_a_kind_of_waiting():
    status = api.TaskStatus(err="waiting for task t1 to stop: it has locked the data directory")
    assert {TaskCondition.DATA_LOCKED, TaskCondition.WAITING} == held(TaskCondition, status)
    assert "t1" == TaskCondition.DATA_LOCKED.detail(status)


def test_data_wait_is_a_kind_of_pin():
    status = api.TaskStatus(err="pinned to its data, which may be on b; to use it: x; or y")
    assert {TaskCondition.DATA_WAIT, TaskCondition.PINNED} == held(TaskCondition, status)
    assert "may be on b" == TaskCondition.DATA_WAIT.detail(status)


def test_removed_node_is_a_kind_of_pin():
    status = api.TaskStatus(err="pinned to the removed server b; to run it on another one, x; y")
    assert {TaskCondition.NODE_REMOVED, TaskCondition.PINNED} == held(TaskCondition, status)
    assert "b" == TaskCondition.NODE_REMOVED.detail(status)


def test_every_condition_and_label_has_a_released_example():
    examples = {*ERRORS.values(), *MESSAGES.values(), *NODES.values()}.union(*UPDATES.values())
    # These are in the previous tests.
    examples |= {TaskCondition.DATA_LOCKED, TaskCondition.DATA_WAIT, TaskCondition.NODE_REMOVED}
    examples |= {TaskCondition.LOST_PORT, TaskCondition.UNIT_LOST, TaskCondition.ONLY_NODE}
    assert {None, *TaskCondition, *UpdateCondition, *NodeCondition} == examples
    labels = {label.key for name, label in vars(TaskLabel).items() if name.isupper()}
    assert labels == {key for _, key, _, _ in LABELS}


@pytest.mark.parametrize("seed", range(20))
def test_writing_a_condition_preserves_the_others(seed):
    """The error and the message each hold one condition, next to the count of local restarts."""
    rng, status = Random(seed), api.TaskStatus(message="started")
    error = message = None
    count = 0
    for _ in range(50):
        match rng.randrange(4):
            case 0:
                error = rng.choice([condition for condition in ERRORS.values() if condition])
                error.write(
                    status, *(["dir"] * (error is TaskCondition.MISSING_PREREQUISITE)), *"xyz"
                )
            case 1:
                message = rng.choice([condition for condition in MESSAGES.values() if condition])
                message.write(status, 7)
            case 2:
                conditions.set_local_restarts(status, count := rng.randrange(3))
            case 3:
                conditions.set_restart_notice(status, "held (exit code 1)")
        assert {error, message} - {None} == held(TaskCondition, status)
        assert count == conditions.local_restarts(status)
        assert status.message.count(": restart ") <= 1
