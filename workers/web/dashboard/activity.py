"""Describe what a service is doing: whether it runs or has ended, and its scheduled runs."""

from collections.abc import Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.display.next_run import find_next_run
from swarmd.api.jobs import runs

FAILED_STATES: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})


def activity_view(
    service: api.Service, all_tasks: Sequence[api.Task], desired: Sequence[api.Task], now: float
) -> dict[str, Any]:
    """Return the activity, the error that ended it, and the schedule if there is one.

    `desired` has the tasks that should run and have not ended.
    """
    next_run, error = find_next_run(service, now), ""
    if desired:
        activity = "running" if any(map(tasks.is_running, desired)) else "starting"
    elif runs.has_schedule(service):
        activity = "failed" if runs.has_failed(service) else "scheduled"
        error = runs.display_message(service.update_status.message) * runs.has_failed(service)
    else:
        activity, error = _outcome(service, all_tasks)
    return {
        "activity": "scheduled" if next_run and activity in ("idle", "complete") else activity,
        "error": error,
        "schedule": {"last": _last_run(service, all_tasks), "next": next_run} if next_run else None,
    }


def _outcome(service: api.Service, all_tasks: Sequence[api.Task]) -> tuple[str, str]:
    """Return how the last task of each replica ended, for a service without active tasks."""
    iteration = services.job_iteration(service)
    newest = {
        task.slot or task.node_id: task
        for task in sorted(all_tasks, key=tasks.created)
        if task.job_iteration.index == iteration and task.desired_state != api.TaskState.REMOVE
    }.values()
    if failed := [task for task in newest if task.status.state in FAILED_STATES]:
        return "failed", failed[0].status.err
    return "complete" if newest and all(map(tasks.has_completed, newest)) else "idle", ""


def _last_run(service: api.Service, all_tasks: Sequence[api.Task]) -> dict[str, Any] | None:
    if runs.has_schedule(service):
        outcome = runs.display_message(service.update_status.message)
        return {"at": at, "outcome": outcome} if (at := runs.started_at(service)) else None
    # A service with the labels of swarm-cronjob stores no run state.
    if (task := max(all_tasks, key=tasks.created, default=None)) is None:
        return None
    outcome = ": ".join(filter(None, [tasks.display_state(task).lower(), task.status.err]))
    return {"at": tasks.created(task), "outcome": outcome}
