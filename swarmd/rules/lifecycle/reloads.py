"""The protocol for giving a running task new secrets and configs.

The manager changes the references and the spec version of the task, and labels it. The agent then
replaces the files, reloads the program and acknowledges the version in the status
message. Both sides derive their next step from the task, so either can restart at any point.
"""

from typing import Final

from swarmd import api
from swarmd.api import images, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.settings import options

OPERATION: Final = "reload"
"""The node call that runs the reload commands of the tasks in a SignalRequest."""
COMMAND_TIMEOUT: Final = 60.0


def is_configured(spec: api.ServiceSpec) -> bool:
    """Return whether the service has a reload signal, or a reload command that applies to it."""
    values = options.of_service(spec)
    has_command = bool(values.reload_command) and images.is_host(spec.task.container.image)
    return has_command or values.reload_signal is not None


def has_command(task: api.Task) -> bool:
    return bool(options.of_task(task).reload_command) and images.is_host(task.spec.container.image)


def mark_requested(task: api.Task, now: float) -> None:
    # Rounded like a timestamp, because it is compared with the start of the update.
    TaskLabel.RELOAD.write(task, times.seconds(times.timestamp(now)))


def acknowledgement(task: api.Task) -> str:
    """Return the status message that reports that the task has the files of its spec."""
    return TaskCondition.RELOADED.text(task.spec_version.index)


def is_pending(task: api.Task, status: api.TaskStatus) -> bool:
    """Return whether the agent has yet to apply a reload."""
    is_requested = TaskLabel.RELOAD.is_set(task)
    return is_requested and TaskCondition.RELOADED.detail(status) != str(task.spec_version.index)


def has_failed(task: api.Task) -> bool:
    """Return whether the agent could not apply the latest reload."""
    return TaskCondition.RELOAD_FAILED.holds(task.status) and not is_pending(task, task.status)
