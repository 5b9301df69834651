"""What a node does once it knows that it was removed from its cluster.

The cluster has replaced its replicas, but clients may still reach this host. It therefore stops the
tasks that could accept writes, or that no manager has started, and starts none after a boot.
"""

import asyncio
import os
from pathlib import Path

from swarmd.api import conditions
from swarmd.common.logs import fields, get_logger
from swarmd.rules.replicas import traits
from swarmd.rules.settings import options
from swarmd.state.state_dir import remove_file, replace_file
from workers.agent.tasks.task_manager import TaskManager
from workers.agent.tasks.task_set import TaskSet

log = get_logger(__name__)


class Removal:
    """Keeps a marker file and the node's tasks in line with `ManagerContact.is_removed`."""

    def __init__(self, task_set: TaskSet, marker: Path) -> None:
        self._tasks = task_set
        self._marker = marker
        self._is_marked = os.path.exists(marker)  # noqa: PTH110 - never raises
        if self._is_marked:
            task_set.contact.reject(is_removal=True)

    async def run(self) -> None:
        async for _ in self._tasks.changes():
            is_removed = self._tasks.contact.is_removed
            for manager in filter(_must_stop, self._tasks.managers() if is_removed else ()):
                manager.interrupt()
            if is_removed != self._is_marked:
                await asyncio.to_thread(self._save, is_removed=is_removed)

    def _save(self, *, is_removed: bool) -> None:
        try:
            if is_removed:
                replace_file(self._marker, b"")
            else:
                remove_file(self._marker)
            self._is_marked = is_removed
        except OSError as error:
            log.warning("failed to record this node's membership", extra=fields(reason=error))


def _must_stop(manager: TaskManager) -> bool:
    values = options.of_task(manager.task)
    has_data = values.pin or values.data_from or traits.of_task(manager.task).has(traits.DATA)
    return bool(
        has_data or manager.state.started_locally or conditions.local_restarts(manager.status)
    )
