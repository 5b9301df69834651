"""Detect the tasks that exited before this host last booted, for `swarmd.run-at-boot`.

Each saved status names its boot, because the clock is unreliable at boot. The name is in the field
`applied_by`, which managers overwrite. A status without it comes from a manager, or was stored by
an early release, and only has a timestamp.
"""

from dataclasses import dataclass
from typing import Final, Self

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.settings import options
from swarmd.system.processes.boot_ids import boot_time, kernel_boot_id, process_identity

_PREFIX: Final = "boot "


@dataclass(frozen=True, slots=True)
class Boot:
    """One boot of this host."""

    id: str = ""
    time: float = 0.0

    @classmethod
    def current(cls) -> Self:
        """Identify this boot. A container has its host's boot ID, but its own init process."""
        # /proc may hide other users' processes.
        return cls(process_identity(1) or kernel_boot_id(), boot_time())

    def stamp(self, status: api.TaskStatus) -> api.TaskStatus:
        """Return a copy of the status that names this boot."""
        stamped = api.TaskStatus()
        stamped.CopyFrom(status)
        stamped.applied_by = self.id and _PREFIX + self.id
        return stamped

    def follows(self, status: api.TaskStatus) -> bool:
        """Return whether a saved status is from an earlier boot."""
        if status.applied_by.startswith(_PREFIX):
            return status.applied_by != _PREFIX + self.id
        return times.seconds(status.timestamp) < self.time

    def mark_earlier_exit(self, task: api.Task) -> bool:
        """Mark a task that runs at boot if it exited in an earlier one. Return whether it did."""
        is_earlier = tasks.has_outcome(task) and runs_at_boot(task) and self.follows(task.status)
        if is_earlier and not tasks.exited_before_boot(task):
            TaskCondition.BEFORE_BOOT.write(task.status, task.status.message)
        return is_earlier


def runs_at_boot(task: api.Task) -> bool:
    """Return whether the task has the option, or its service received it after the task's exit."""
    return TaskLabel.AWAITS_BOOT.read(task) or options.of_task(task).run_at_boot


def for_local_run(task: api.Task) -> api.Task:
    """Return a copy of an assignment that lets the task run with all of its restart attempts."""
    result = api.Task()
    result.CopyFrom(task)
    is_job = tasks.belongs_to_job(task)
    result.desired_state = api.TaskState.COMPLETE if is_job else api.TaskState.RUNNING
    TaskLabel.RESTART_ATTEMPT.clear(result)
    TaskLabel.RESTART_FAILURES.clear(result)
    return result
