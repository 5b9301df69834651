"""Recognize a release that outlasts its monitor period, but crashes soon after every start."""

from typing import Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.rules.replicas import failures, loops
from swarmd.store import ReadTx, by

_LONG_RUN_SECONDS: Final = 15.0
"""The uptime that ends a series of early crashes."""


def inherit(task: api.Task, previous: api.Task) -> None:
    """Continue or begin the series in a task that has inherited the past of its release."""
    if task.past.restarts and not _has_lasted(previous, times.seconds(task.status.timestamp)):
        crashed_at = tasks.since(previous) if failures.has_failed(previous) else 0.0
        task.past.crashing_since = previous.past.crashing_since or crashed_at


def is_crashing(task: api.Task, now: float) -> bool:
    """Return whether the task follows early crashes, and has yet to outlast them."""
    return bool(task.past.crashing_since) and not _has_lasted(task, now)


def began_at(tx: ReadTx, service: api.Service, moment: float, now: float) -> bool:
    """Return whether every replica has been crashing since about that moment."""
    wanted = list(filter(tasks.is_wanted, tx.tasks.find(by.service(service.id))))
    return bool(wanted) and all(
        is_crashing(task, now)
        and task.past.restarts >= loops.THRESHOLD - 1
        and task.past.crashing_since - _LONG_RUN_SECONDS < moment < task.past.last_failure.at
        for task in wanted
    )


def _has_lasted(task: api.Task, now: float) -> bool:
    if tasks.is_terminal(task):
        return tasks.uptime_seconds(task) >= _LONG_RUN_SECONDS
    return tasks.is_running(task) and abs(now - tasks.since(task)) >= _LONG_RUN_SECONDS
