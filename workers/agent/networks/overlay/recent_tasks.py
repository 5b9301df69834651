"""Keep the networks of a crashed task until its replacement has had time to start.

Otherwise, the replacement would wait until its predecessor's address, and perhaps the whole
network, had been removed.
"""

from collections.abc import Iterable
from typing import Final

from swarmd import api

LINGER_SECONDS: Final = 1.0


class RecentTasks:
    """The active tasks, and those that have just exited although they should be running."""

    def __init__(self) -> None:
        self._active: dict[str, api.Task] = {}
        self._exited: list[tuple[api.Task, float]] = []

    @property
    def has_exited(self) -> bool:
        """Whether a later update will drop a task."""
        return bool(self._exited)

    def update(self, active: Iterable[api.Task], now: float) -> list[api.Task]:
        """Record the active tasks, and return all tasks whose networks are needed."""
        previous, self._active = self._active, {task.id: task for task in active if task.networks}
        self._exited = [(task, until) for task, until in self._exited if now < until]
        self._exited += [
            (task, now + LINGER_SECONDS)
            for task in previous.values()
            if task.id not in self._active and task.desired_state == api.TaskState.RUNNING
        ]
        return [*self._active.values(), *(task for task, _ in self._exited)]
