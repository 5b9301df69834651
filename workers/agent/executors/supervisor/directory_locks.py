"""Give a replica's directories to one task at a time. See `swarmd.rules.replicas.traits`.

A program holds the lock from its start until supervisord reports that all of its processes have
exited. Unlike a file lock, this outlasts the agent.
"""

import contextlib
from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.common.concurrency import time_limit
from swarmd.rules.replicas import overlap, traits
from workers.agent.executors.errors import GoneError, InProgressError
from workers.agent.executors.supervisor import program
from workers.agent.executors.supervisor.link import Link

_REPORT_SECONDS: Final = 1.0


class DirectoryLocks:
    """The locks of one supervisord's programs."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._granted: set[str] = set()  # covers the time until supervisord reports a start

    async def acquire(self, task: api.Task, find_task: Callable[[str], api.Task | None]) -> None:
        """Lock the directories of a prepared task, or wait briefly and raise InProgressError."""
        if not traits.of_task(task).has(traits.OWN_DIRECTORY):
            return
        live = [status for status in await self._link.programs() if not status.ended]
        self._granted &= {status.id for status in live} - {task.id}
        replica = ":".join(program.names(task)).removesuffix(task.id)
        for status in live:
            is_peer = status.id != task.id and status.namespec == replica + status.id
            if not is_peer or not (status.started or status.id in self._granted):
                continue
            # An orphan's options were lost with its record, so assume that they are the same.
            if overlap.share_lock(task, find_task(status.id) or task):
                raise InProgressError(await self._wait_released(status.id))
        self._granted.add(task.id)

    async def _wait_released(self, holder_id: str) -> str:
        """Wait briefly for a program to exit, and return the status of the waiting task."""
        try:
            async with time_limit(_REPORT_SECONDS):
                with contextlib.suppress(GoneError):
                    await self._link.wait(holder_id, lambda status: status.ended)
        except TimeoutError:
            return TaskCondition.DATA_LOCKED.text(holder_id)
        return f"starting after task {holder_id} released the data directory"
