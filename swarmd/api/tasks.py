"""Helpers for a task's state, timing and name."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from swarmd import api
from swarmd.api import conditions, images, networks, times
from swarmd.api.conditions import StopReason, TaskCondition
from swarmd.api.task_labels import TaskLabel

# Cached because each enum lookup costs about a microsecond, and these functions are hot.
_ASSIGNED: Final = api.TaskState.ASSIGNED
_RUNNING: Final = api.TaskState.RUNNING
_COMPLETE: Final = api.TaskState.COMPLETE
_REMOVE: Final = api.TaskState.REMOVE
_FAILED: Final = api.TaskState.FAILED
_SHUTDOWN: Final = api.TaskState.SHUTDOWN
_REJECTED: Final = api.TaskState.REJECTED
_STARTED: Final = frozenset({api.TaskState.STARTING, _RUNNING, _COMPLETE, _FAILED})
_DOWN: Final = api.NodeStatus.State.DOWN
_NAMES: Final = {number: state for state, number in api.TaskState.items()}


class Impairment(StrEnum):
    """Why a task in the state RUNNING does not count as running. Listings show it as the state."""

    UNREACHABLE = "UNREACHABLE"
    UNHEALTHY = "UNHEALTHY"
    TERMINATING = "TERMINATING"


def is_wanted(task: api.Task) -> bool:
    """Return whether the desired state is RUNNING or earlier."""
    return task.desired_state <= _RUNNING


def is_wanted_job(task: api.Task) -> bool:
    """Like `is_wanted`, but also accept COMPLETE, the desired state of a job's tasks."""
    return task.desired_state <= _COMPLETE


def is_running(task: api.Task) -> bool:
    """Return whether the agent last reported the task as running."""
    return task.status.state == _RUNNING


def impairment(task: api.Task, node: api.Node | None = None) -> Impairment | None:
    """Return what is wrong with a running task. Pass its node if that is available."""
    status = task.status
    if status.state != _RUNNING:
        return None
    if conditions.waits_for_node(status) or (node is not None and node.status.state == _DOWN):
        return Impairment.UNREACHABLE
    reason = conditions.stop_reason(status)
    if reason in (StopReason.UNHEALTHY, StopReason.WATCHDOG):
        return Impairment.UNHEALTHY
    if reason or not is_wanted_job(task):  # Docker Engine reports no reason
        return Impairment.TERMINATING
    return Impairment.UNHEALTHY if conditions.is_unhealthy(status) else None


def is_serving(task: api.Task, node: api.Node | None = None) -> bool:
    """Return whether listings, metrics and waits count the task as running."""
    return is_running(task) and not impairment(task, node)


def display_state(task: api.Task, node: api.Node | None = None) -> str:
    """Return the state that listings show, in uppercase."""
    return str(impairment(task, node) or state_name(task.status.state))


def is_terminal(task: api.Task) -> bool:
    """Return whether the task has reached a final state."""
    return task.status.state > _RUNNING


def has_completed(task: api.Task) -> bool:
    """Return whether a job's task succeeded. Success after a shutdown request does not count."""
    return task.status.state == _COMPLETE >= task.desired_state


def is_assigned(task: api.Task) -> bool:
    """Return whether the task is assigned to a node and still uses its resources."""
    return _ASSIGNED <= task.status.state <= _RUNNING


def awaits_start(task: api.Task) -> bool:
    """Return whether no node has been allowed to start the task yet."""
    return task.desired_state == api.TaskState.READY or task.status.state < _ASSIGNED


def is_stopped_replica(task: api.Task) -> bool:
    """Return whether the task keeps its replica stopped, because a user has requested that."""
    return TaskLabel.STOPPED.is_set(task) and not TaskLabel.SUPERSEDED.is_set(task)


def are_all_stopped(service: api.Service, service_tasks: Iterable[api.Task]) -> bool:
    """Return whether a user has stopped each replica of a replicated service by name."""
    return 0 < service.spec.replicated.replicas <= sum(map(is_stopped_replica, service_tasks))


def never_runs(task: api.Task) -> bool:
    """Return whether the task was shut down before it was assigned to a node."""
    return task.status.state < _ASSIGNED and not is_wanted_job(task)


def engine_lost_message(task_id: str, engine: str = "supervisord") -> str:
    """Return the status error of a task that was lost when its engine exited.

    For containers, `engine` is "Docker Engine".
    """
    return TaskCondition.ENGINE_LOST.text(f"the {engine} that ran task {task_id}")


def lost_engine(task: api.Task) -> bool:
    """Return whether the task failed, or could not start, because its engine or host went down."""
    return task.status.state in (_FAILED, _REJECTED) and TaskCondition.ENGINE_LOST.holds(
        task.status
    )


def is_unreachable(task: api.Task) -> bool:
    """Return whether a running task is about to stop, or waits for a node that is down."""
    status = task.status
    is_stopping = TaskCondition.TERMINATING.holds(status) or TaskCondition.STOPPING.holds(status)
    return is_stopping or conditions.waits_for_node(status)


def mark_stopped_by_shutdown(status: api.TaskStatus, task_id: str) -> None:
    """Turn the status into an agent's report that a node shutdown stopped the task.

    It is sent as a lost-engine failure, which Docker's managers restart. swarmd's managers store
    it as SHUTDOWN.
    """
    status.state = _FAILED
    TaskCondition.STOPPED_BY_SHUTDOWN.write(status)
    status.err = engine_lost_message(task_id, "node")


def reports_shutdown(status: api.TaskStatus) -> bool:
    """Return whether the status comes from `mark_stopped_by_shutdown`."""
    return status.state in (_FAILED, _SHUTDOWN) and TaskCondition.STOPPED_BY_SHUTDOWN.holds(status)


def was_stopped_by_shutdown(task: api.Task) -> bool:
    """Return whether a clean shutdown of its node stopped the task."""
    return reports_shutdown(task.status)


def mark_lease_expired(status: api.TaskStatus) -> None:
    """Turn the status into that of an at-most-one task that its node has stopped."""
    status.state = _FAILED
    TaskCondition.LEASE_EXPIRED.write(status)


def was_interrupted(task: api.Task) -> bool:
    """Return whether the task stopped with its node, engine or lease instead of exiting."""
    lease_expired = TaskCondition.LEASE_EXPIRED.holds(task.status)
    return lease_expired or lost_engine(task) or was_stopped_by_shutdown(task)


def has_outcome(task: api.Task) -> bool:
    """Return whether the task completed, failed or was rejected, instead of being stopped."""
    return task.status.state in (_COMPLETE, _FAILED, _REJECTED) and not was_interrupted(task)


def exited_before_boot(task: api.Task) -> bool:
    """Return whether a task that runs at boot exited before its node last booted."""
    return TaskCondition.BEFORE_BOOT.holds(task.status)


def is_host_process(task: api.Task) -> bool:
    """Return whether the task runs directly on the host instead of in a container."""
    return images.is_host(task.spec.container.image)


def lacks_prerequisite(task: api.Task) -> bool:
    """Return whether the node lacks disk space, or the task's file, user, group or image."""
    if task.status.state != _REJECTED:
        return False
    missing = (
        (TaskCondition.MISSING_PREREQUISITE,)
        if is_host_process(task)
        else (TaskCondition.MISSING_BIND_SOURCE, TaskCondition.MISSING_IMAGE)
    )
    return any(item.holds(task.status) for item in (TaskCondition.DISK_FULL, *missing))


def was_skipped(task: api.Task) -> bool:
    """Return whether the manager responds to the task's rejection by trying another node."""
    return TaskLabel.SKIPPED.read(task)


def is_excused(task: api.Task) -> bool:
    """Return whether the task's end counts neither as a failure nor as a restart attempt."""
    return was_interrupted(task) or was_skipped(task) or _preceded_subnet(task)


def _preceded_subnet(task: api.Task) -> bool:
    """Return whether an engine got the task before the other driver released a moved subnet."""
    return (
        task.status.state == _REJECTED
        and any(networks.MOVED_AT in item.network.driver_state.options for item in task.networks)
        and TaskCondition.SUBNET_IN_USE.holds(task.status)
    )


def has_started(task: api.Task) -> bool:
    """Return whether the status shows that the node started the task."""
    return task.status.state in _STARTED or was_stopped_by_shutdown(task)


def node_constraint(spec: api.TaskSpec) -> str:
    """Return the constraint that names a single node, or "" if there is none."""
    for expression in spec.placement.constraints:
        key, operator, _ = expression.partition("==")
        if operator and key.strip() in ("node.id", "node.hostname"):
            return expression
    return ""


def payload_ids(task: api.Task) -> set[str]:
    """Return the IDs of the secrets and configs that the task's container references."""
    container = task.spec.container
    secrets = {reference.secret_id for reference in container.secrets}
    return secrets | {reference.config_id for reference in container.configs}


def is_removable(task: api.Task) -> bool:
    """Return whether the task is marked for removal and is not running on any node."""
    state = task.status.state
    ended = state < _ASSIGNED or state >= _COMPLETE
    return ended and task.desired_state == _REMOVE


def belongs_to_job(task: api.Task) -> bool:
    """Return whether the task belongs to a job. Only such tasks have an iteration."""
    return task.HasField("job_iteration")


def is_failure_hook(task: api.Task) -> bool:
    """Return whether the task runs a scheduled job's on-failure command."""
    return TaskLabel.FAILURE_HOOK.is_set(task)


def runs_once(task: api.Task) -> bool:
    """Return whether the task belongs to a job or migration that no interruption repeats."""
    return TaskLabel.RUNS_ONCE.is_set(task)


def belongs_to_service(task: api.Task) -> bool:
    """Return whether the task belongs to a service. Network attachment tasks do not."""
    return task.service_id != ""


def since(task: api.Task) -> float:
    """Return the time of the last state change, preferring the manager's clock to avoid skew."""
    status = task.status
    timestamp = status.applied_at if status.HasField("applied_at") else status.timestamp
    return times.seconds(timestamp)


def created(task: api.Task) -> float:
    """Return the task's creation time, or 0 if it is not stored yet."""
    return times.seconds(task.meta.created_at)


def start_time(task: api.Task) -> float:
    """Return the earliest time that the task may start, including its restart delay."""
    return created(task) + TaskLabel.RESTART_DELAY.read(task)


def uptime_seconds(task: api.Task) -> float:
    """Return the measured uptime, or else the seconds from the earliest start to the last change.

    A rejected task never ran, so its result is 0 even if it spent a long time pulling an image.
    """
    if task.status.state == api.TaskState.REJECTED:
        return 0.0
    if TaskLabel.UPTIME.is_set(task):
        return TaskLabel.UPTIME.read(task)
    extra_delay = TaskLabel.RESTART_HELD.read(task)
    return max(0.0, since(task) - start_time(task) - extra_delay)


def restart_count(task: api.Task, status: api.TaskStatus) -> int:
    """Return how often the replica has restarted after an exit, with its current release."""
    earlier = max(task.past.restarts, TaskLabel.RESTART_ATTEMPT.read(task))
    return earlier + conditions.local_restarts(status)


def name(task: api.Task) -> str:
    """Return the task's name: SERVICE.SLOT.ID, or SERVICE.NODE.ID for a global service."""
    if task.annotations.name:
        return task.annotations.name
    slot = str(task.slot) if task.slot else task.node_id
    service = task.service_annotations.name
    return ".".join(part for part in (service, slot, task.id) if part)


def state_name(state: int) -> str:
    """Return the name of a task state, or its number if it is unknown."""
    return _NAMES.get(api.TaskState.ValueType(state), str(state))
