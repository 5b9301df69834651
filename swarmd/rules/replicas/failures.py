"""The restarts and failures of a replica, which each task passes on to the next."""

from collections.abc import Iterable
from typing import Final, TypeAlias

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import ErrorForm, TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.display import errors
from swarmd.rules.lifecycle import moves
from swarmd.rules.replicas.releases import has_release, release_of
from swarmd.rules.settings import options

Failure: TypeAlias = api.Task.Failure
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})


def has_failed(task: api.Task) -> bool:
    """Return whether the task failed for a reason other than the loss of its node or engine."""
    return task.status.state in _FAILED and not tasks.is_excused(task)


def has_crashed(task: api.Task) -> bool:
    """Return whether a service's task has exited with an error, and no operator has stopped it."""
    return (
        task.status.state == api.TaskState.FAILED
        and task.desired_state == api.TaskState.RUNNING
        and not (tasks.is_excused(task) or TaskCondition.STOPPED_EXTERNALLY.holds(task.status))
    )


def is_restart(task: api.Task) -> bool:
    """Return whether the restart policy created the task."""
    return TaskLabel.RESTART_ATTEMPT.is_set(task)


def has_output(task: api.Task) -> bool:
    """Return whether a failed task may have a log, because it or its setup command started."""
    is_rejected = task.status.state == api.TaskState.REJECTED
    return not is_rejected or TaskCondition.SETUP_FAILED.holds(task.status)


def last(task: api.Task) -> Failure | None:
    """Return the task's own failure, or else the last one of its predecessors."""
    if not has_failed(task):
        return task.past.last_failure if task.past.HasField("last_failure") else None
    return Failure(
        task_id=task.id,
        slot=task.slot,
        node_id=task.node_id,
        at=tasks.since(task),
        exit_code=task.status.container.exit_code,
        err=task.status.err or task.status.message,
        has_output=has_output(task),
    )


def first(task: api.Task) -> Failure | None:
    """Return the first failure of a job's run, if the task is a retry."""
    return task.past.first_failure if task.past.HasField("first_failure") else None


def newest(candidates: Iterable[Failure | None]) -> Failure | None:
    known = (failure for failure in candidates if failure and failure.task_id)
    return max(known, key=lambda failure: failure.at, default=None)


def inherit(task: api.Task, previous: api.Task) -> None:
    """Pass a replica's past on to its new task, unless that has another release."""
    restarts, failure = tasks.restart_count(previous, previous.status), last(previous)
    if _needs_restart(previous):
        restarts += 1
    if not restarts or task.job_iteration != previous.job_iteration:
        return
    if task.spec_version == previous.spec_version or has_release(task, release_of(previous)):
        earliest = (first(previous) or failure) if tasks.belongs_to_job(task) else None
        task.past.CopyFrom(
            api.Task.Past(restarts=restarts, last_failure=failure, first_failure=earliest)
        )


def _needs_restart(task: api.Task) -> bool:
    """Return whether the task is replaced for a reason that no operator has planned."""
    if tasks.lost_engine(task):
        return task.status.state == api.TaskState.FAILED and not tasks.was_stopped_by_shutdown(task)
    has_exited = tasks.has_outcome(task) and not tasks.is_excused(task)
    return has_exited or moves.is_for_memory(task)


def describe(error: str) -> str:
    """Return the text that follows a replica's name, such as " exited with 3"."""
    exited = ErrorForm.EXIT.parse(error)
    return f" exited with {''.join(exited)}" if exited else f": {errors.describe(error)}"


def failed_starts(task: api.Task) -> int:
    """Return how many runs in a row before this one were rejected or ended within `min_uptime`."""
    short_runs = task.past.short_runs if options.of_task(task).min_uptime else 0
    return max(TaskLabel.RESTART_FAILURES.read(task), short_runs)


def measured_uptime(task: api.Task) -> float | None:
    """Return how long a task with `min_uptime` ran, if a manager has recorded its exit."""
    return TaskLabel.UPTIME.read(task) if TaskLabel.UPTIME.is_set(task) else None
