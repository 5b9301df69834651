"""Derive the result of a job's run from its tasks."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from swarmd import api
from swarmd.api import conditions, nodes, services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.jobs.runs import Run
from swarmd.rules.lifecycle import task_restarts

FindNode = Callable[[str], api.Node | None]
SHUT_DOWN: Final = "its server was shut down"
_MAX_ERROR_CHARS: Final = 200
_COMPLETE: Final = api.TaskState.COMPLETE


def of_run(service: api.Service, job_tasks: Iterable[api.Task]) -> list[api.Task]:
    """Return the tasks of the job's newest run."""
    iteration = services.job_iteration(service)
    return [task for task in job_tasks if belongs_to_run(task, iteration)]


def belongs_to_run(task: api.Task, number: int) -> bool:
    return task.job_iteration.index == number and not (
        tasks.is_failure_hook(task) or TaskLabel.SUPERSEDED.is_set(task)
    )


def is_unfinished(task: api.Task) -> bool:
    """Return whether the task may still run, or awaits the decision about a retry."""
    return tasks.is_wanted_job(task) and task.status.state != _COMPLETE


def find_result(service: api.Service, own: Sequence[api.Task], find_node: FindNode) -> Run | None:
    """Return the outcome and reason of the run with these tasks, or None if it is not over."""
    if not own or any(is_unfinished(task) or _is_stopping(task, find_node) for task in own):
        return None
    slots = defaultdict(list)
    for task in own:
        slots[task.node_id if services.is_per_node(service) else task.slot].append(task)
    if any(number not in slots for number in range(service.spec.replicated_job.total_completions)):
        return None
    incomplete = [slot for slot in slots.values() if all(t.status.state != _COMPLETE for t in slot)]
    if services.is_per_node(service) and len(incomplete) < len(slots):
        incomplete = [slot for slot in incomplete if not _was_drained(slot, find_node)]
    return _describe_failure(incomplete[0]) if incomplete else Run(outcome=Run.SUCCEEDED)


def count_attempts(own: Iterable[api.Task]) -> int:
    """Return the most attempts that one replica has made."""
    return max(
        (task_restarts.attempts_used(task) + 1 for task in own if _was_attempted(task)), default=0
    )


def describe_interruption(task: api.Task) -> str:
    """Return why a task has ended without an exit of its own."""
    status = task.status
    if tasks.was_stopped_by_shutdown(task):
        return SHUT_DOWN
    if source := TaskCondition.LOST_WITH.detail(status):
        return "its server went down" if source == "host" else f"its {source} went down"
    if TaskCondition.OUTCOME_UNKNOWN.holds(status) or TaskCondition.LEASE_EXPIRED.holds(status):
        return status.err
    is_stopped = status.state == api.TaskState.SHUTDOWN and not TaskLabel.NODE_LOST.read(task)
    return "its server was drained" if is_stopped else "its server was lost"


def _was_attempted(task: api.Task) -> bool:
    has_failed = tasks.has_outcome(task) and not tasks.is_excused(task)
    return has_failed or tasks.has_started(task) or task.status.HasField("container")


def _is_stopping(task: api.Task, find_node: FindNode) -> bool:
    """Return whether the task's node has yet to report if the task had started."""
    return (
        TaskLabel.RUNS_ONCE.is_set(task)
        and tasks.is_assigned(task)
        and not TaskLabel.NODE_LOST.is_set(task)
        and nodes.is_ready(find_node(task.node_id))
    )


def _was_drained(slot: Sequence[api.Task], find_node: FindNode) -> bool:
    """Return whether a drain has stopped a node's part, which is no failure in Docker either."""
    task = _newest(slot)
    node = find_node(task.node_id)
    is_stopped = tasks.is_terminal(task) or (nodes.is_drained(node) and not nodes.is_down(node))
    has_result = tasks.has_outcome(task) or task_restarts.is_cut_short(task)
    return is_stopped and not (has_result or any(map(tasks.was_interrupted, slot)))


def _describe_failure(slot: Sequence[api.Task]) -> Run:
    task = _newest(slot)
    if not tasks.has_outcome(task) or TaskCondition.OUTCOME_UNKNOWN.holds(task.status):
        cause = next(filter(tasks.was_interrupted, reversed(slot)), task)
        return Run(outcome=Run.INTERRUPTED, reason=describe_interruption(cause))
    exit_code = task.status.container.exit_code
    error = " ".join(conditions.split_output(task.status.err)[0].split())[:_MAX_ERROR_CHARS]
    reason = f"exit code {exit_code}" if exit_code else error or "no reason given"
    return Run(outcome=Run.FAILED, reason=reason)


def _newest(slot: Sequence[api.Task]) -> api.Task:
    return max(slot, key=lambda task: (tasks.created(task), tasks.since(task)))
