"""Decide when a task is lost because its engine is unreachable.

A task whose container has a visible process is never lost. The rules here apply to all others.
"""

import enum
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.rules import defaults
from swarmd.rules.lifecycle import node_loss

UNSTARTED_SECONDS: Final = 5.0
UNCERTAIN_SECONDS: Final = 10.0


class Progress(enum.IntEnum):
    """How far a task's container is known to have come."""

    UNSTARTED = enum.auto()
    START_REQUESTED = enum.auto()
    STARTED = enum.auto()


def progress_of(status: api.TaskStatus) -> Progress:
    """Return the progress that a task's status proves, for a task of a previous agent."""
    if status.state < api.TaskState.STARTING:
        return Progress.UNSTARTED
    return Progress.START_REQUESTED if status.state == api.TaskState.STARTING else Progress.STARTED


def patience(
    task: api.Task, progress: Progress, *, has_exited: bool, live_restore: bool
) -> float | None:
    """Return how many seconds of an outage the task waits for the engine, or None for all of it.

    `has_exited` is False if the container may be running without being visible.
    """
    if progress is Progress.UNSTARTED:
        return UNSTARTED_SECONDS
    if has_exited:
        # The engine may still report the real exit status, which can rule out another run.
        is_conditional = defaults.restart_condition(task.spec) != api.RestartPolicy.ANY
        needs_status = tasks.belongs_to_job(task) or (live_restore and is_conditional)
        return UNCERTAIN_SECONDS if needs_status else 0.0
    if node_loss.lease_seconds(task) or (live_restore and progress is Progress.STARTED):
        return None
    return UNCERTAIN_SECONDS
