"""Questions about a task: is it wanted, does it run, when did that begin?"""

from typing import Final

from swarmd import api
from swarmd.api import images, labels, options, times

PINNED_TO: Final = "pinned to "
"""The prefix of the status error of a task that waits for the node it is pinned to."""

# An enum's value costs a microsecond each time it is asked for by name; here it would be felt.
_ASSIGNED: Final = api.TaskState.ASSIGNED
_RUNNING: Final = api.TaskState.RUNNING
_COMPLETE: Final = api.TaskState.COMPLETE
_REMOVE: Final = api.TaskState.REMOVE
_FAILED: Final = api.TaskState.FAILED
_WITH_ITS_ENGINE: Final = "is gone, and the task with it"
_SHUTDOWN: Final = api.TaskState.SHUTDOWN
_REJECTED: Final = api.TaskState.REJECTED
_STARTED: Final = frozenset({api.TaskState.STARTING, _RUNNING, _COMPLETE, _FAILED})
_STOPPED_BY_SHUTDOWN: Final = "stopped by node shutdown"
_STOPPING: Final = "stopping for node shutdown"
_NODE_SPECIFIC_ERRORS: Final = ("command: ", "dir: ", "user: ", "groups: ", "env-file: ")
_NAMES: Final = {number: state for state, number in api.TaskState.items()}


def is_wanted(task: api.Task) -> bool:
    """Somebody still wants it to run (or, a job's, to complete after READY)."""
    return task.desired_state <= _RUNNING


def is_wanted_job(task: api.Task) -> bool:
    """Like `is_wanted`, for a job's task, whose goal is COMPLETE."""
    return task.desired_state <= _COMPLETE


def is_running(task: api.Task) -> bool:
    """Its process runs, by its agent's last report."""
    return task.status.state == _RUNNING


def is_terminal(task: api.Task) -> bool:
    """It ran, and will not run again: COMPLETE, SHUTDOWN, FAILED, REJECTED, REMOVE, ORPHANED."""
    return task.status.state > _RUNNING


def has_completed(task: api.Task) -> bool:
    """A job's result: what ends well after nobody wanted it any more is none."""
    return task.status.state == _COMPLETE >= task.desired_state


def is_assigned(task: api.Task) -> bool:
    """The scheduler gave it to its node, and it has not ended: it takes resources there."""
    return _ASSIGNED <= task.status.state <= _RUNNING


def never_runs(task: api.Task) -> bool:
    """No node has it, and nobody wants it any more."""
    return task.status.state < _ASSIGNED and not is_wanted_job(task)


def engine_lost_message(task_id: str, engine: str = "supervisord") -> str:
    """What an agent says, last, of a task that its engine took along when it ended.

    For a container the `engine` is "Docker Engine". Managers know such a task by the end of this.
    """
    return f"the {engine} that ran task {task_id} {_WITH_ITS_ENGINE}"


def lost_engine(task: api.Task) -> bool:
    """It failed through no fault of its own: its agent reported it `gone`, as with its host."""
    return task.status.state == _FAILED and task.status.err.endswith(_WITH_ITS_ENGINE)


def mark_stopping(status: api.TaskStatus) -> None:
    """Mark a RUNNING status so that the manager removes the task from load balancing."""
    status.message = _STOPPING


def is_unreachable(task: api.Task) -> bool:
    """Return whether a running task is about to stop, or is pinned to a node that is down."""
    return task.status.message.startswith(_STOPPING) or task.status.err.startswith(PINNED_TO)


def mark_stopped_by_shutdown(status: api.TaskStatus, task_id: str) -> None:
    """Turn the status into an agent's report that a node shutdown stopped the task.

    It is sent as a `gone` failure, which older managers restart without counting an attempt.
    Current managers store it as SHUTDOWN.
    """
    status.state = _FAILED
    status.message = _STOPPED_BY_SHUTDOWN
    status.err = engine_lost_message(task_id, "node")


def reports_shutdown(status: api.TaskStatus) -> bool:
    """Return whether the status comes from `mark_stopped_by_shutdown`."""
    return status.state in (_FAILED, _SHUTDOWN) and status.message.startswith(_STOPPED_BY_SHUTDOWN)


def was_stopped_by_shutdown(task: api.Task) -> bool:
    """Return whether a clean shutdown of its node stopped the task."""
    return reports_shutdown(task.status)


def was_interrupted(task: api.Task) -> bool:
    """Return whether the task stopped with its node or engine instead of exiting."""
    return lost_engine(task) or was_stopped_by_shutdown(task)


def is_host_process(task: api.Task) -> bool:
    """Return whether the task runs directly on the host instead of in a container."""
    return images.is_host(task.spec.container.image)


def lacks_prerequisite(task: api.Task) -> bool:
    """Return whether the node rejected a host process for a missing file, user or group."""
    status = task.status
    rejected = status.state == _REJECTED and status.err.startswith(_NODE_SPECIFIC_ERRORS)
    return rejected and is_host_process(task)


def was_skipped(task: api.Task) -> bool:
    """Return whether the manager responds to the task's rejection by trying another node."""
    return labels.SKIPPED in task.annotations.labels


def is_excused(task: api.Task) -> bool:
    """Return whether the task's end counts neither as a failure nor as a restart attempt."""
    return was_interrupted(task) or was_skipped(task)


def has_started(task: api.Task) -> bool:
    """Return whether the status shows that the node started the task."""
    return task.status.state in _STARTED or was_stopped_by_shutdown(task)


def cannot_move(task: api.Task) -> bool:
    """Return whether a replacement for this task can only run on the same node."""
    is_global = is_of_service(task) and not is_of_job(task) and task.slot == 0
    return is_global or is_pinned(task)


def is_pinned(task: api.Task) -> bool:
    """Return whether `swarmd.pin` or a constraint ties the task to a single node."""
    return options.of_task(task).pin or bool(node_constraint(task.spec))


def node_constraint(spec: api.TaskSpec) -> str:
    """Return the constraint that names a single node, or "" if there is none."""
    for expression in spec.placement.constraints:
        key, operator, _ = expression.partition("==")
        if operator and key.strip() in ("node.id", "node.hostname"):
            return expression
    return ""


def is_removable(task: api.Task) -> bool:
    """It is to be removed, and nothing of it runs anywhere."""
    state = task.status.state
    ended = state < _ASSIGNED or state >= _COMPLETE
    return ended and task.desired_state == _REMOVE


def is_of_job(task: api.Task) -> bool:
    """Tasks of jobs alone have an iteration, so the service need not be asked."""
    return task.HasField("job_iteration")


def is_of_service(task: api.Task) -> bool:
    """Some tasks are of none: network attachments, made by the agents."""
    return task.service_id != ""


def since(task: api.Task) -> float:
    """When it got its state: by the manager's clock where known, since hosts' clocks differ."""
    status = task.status
    known = status.applied_at if status.HasField("applied_at") else status.timestamp
    return times.seconds(known)


def created(task: api.Task) -> float:
    """When it was put into the store; 0 before that."""
    return times.seconds(task.meta.created_at)


def start_time(task: api.Task) -> float:
    """The earliest start: a task that replaces another has a delay."""
    return created(task) + float(task.annotations.labels.get(labels.RESTART_DELAY, 0))


def lived_seconds(task: api.Task) -> float:
    """From when it might start to its end; none of it for a rejected one.

    That never ran, however long its image took to be found missing.
    """
    if task.status.state == api.TaskState.REJECTED:
        return 0.0
    held = float(task.annotations.labels.get(labels.RESTART_HELD, 0))
    return max(0.0, since(task) - start_time(task) - held)


def name(task: api.Task) -> str:
    """What people and engines call it: service.slot.id, or service.node.id for a global one."""
    if task.annotations.name:
        return task.annotations.name
    place = str(task.slot) if task.slot else task.node_id
    service = task.service_annotations.name
    return ".".join(part for part in (service, place, task.id) if part)


def state_name(state: int) -> str:
    """RUNNING, or the bare number of a state that we do not know."""
    return _NAMES.get(api.TaskState.ValueType(state), str(state))
