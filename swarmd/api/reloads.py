"""The protocol for giving a running task new secrets and configs.

The manager changes the references and the spec version of the task, and labels it. The agent then
replaces the files, sends the service's reload signal and acknowledges the version in the status
message. Both sides derive their next step from the task, so either can restart at any point.
"""

from typing import Final

from swarmd import api
from swarmd.api import labels, times

FAILED: Final = "reload failed: "
"""Starts the status error of a task that keeps running with its previous files."""


def mark_requested(task: api.Task, now: float) -> None:
    # Rounded like a timestamp, because it is compared with the start of the update.
    task.annotations.labels[labels.RELOAD] = repr(times.seconds(times.timestamp(now)))


def requested_at(task: api.Task) -> float:
    """Return the time of the task's latest reload, or 0 if there was none."""
    return float(task.annotations.labels.get(labels.RELOAD, 0))


def acknowledgement(task: api.Task) -> str:
    """Return the status message that reports that the task has the files of its spec."""
    return f"reloaded (version {task.spec_version.index})"


def is_pending(task: api.Task, status: api.TaskStatus) -> bool:
    """Return whether the agent has yet to apply a reload."""
    is_requested = labels.RELOAD in task.annotations.labels
    return is_requested and not status.message.startswith(acknowledgement(task))


def has_failed(task: api.Task) -> bool:
    """Return whether the agent could not apply the latest reload."""
    return task.status.err.startswith(FAILED) and not is_pending(task, task.status)
