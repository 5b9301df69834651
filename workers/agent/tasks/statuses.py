"""Save each task status before reporting it.

An agent crash must not revert a status that was already reported. Statuses that change during a
write are saved together in the next one.
"""

import asyncio

from swarmd import api
from workers.agent.session.reporter import Reporter
from workers.agent.tasks.boots import Boot
from workers.agent.tasks.task_db import TaskDb


class Statuses:
    """The pipeline from the task managers through the database to the reporter."""

    def __init__(self, db: TaskDb, reporter: Reporter, boot: Boot | None = None) -> None:
        self._boot = boot or Boot()
        self._db = db
        self._reporter = reporter
        self._unreported: dict[str, api.TaskStatus] = {}
        self._wake = asyncio.Event()

    def record(self, task_id: str, status: api.TaskStatus) -> None:
        """Queue a status to be saved and reported. The caller must not modify it afterwards."""
        self._db.put_status(task_id, self._boot.stamp(status))
        self._unreported[task_id] = status
        self._wake.set()

    def announce(self, task_id: str, status: api.TaskStatus) -> None:
        """Report a final status that a saved stop reason has already decided."""
        self._reporter.update(task_id, status)

    async def wait_saved(self) -> None:
        """Wait until all statuses recorded so far would survive a crash of the agent."""
        await self._db.flush()

    def discard(self, task_id: str) -> None:
        """Stop reporting the task's current status."""
        self._unreported.pop(task_id, None)
        self._reporter.discard(task_id)

    async def run(self) -> None:
        """Pass saved statuses to the reporter until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            await self.flush()

    async def flush(self) -> None:
        """Save the recorded statuses and pass them to the reporter."""
        batch = dict(self._unreported)
        await self._db.flush()
        while batch := self._report(batch):
            await self._db.flush()

    def _report(self, saved: dict[str, api.TaskStatus]) -> dict[str, api.TaskStatus]:
        """Report the saved statuses that are still current, and return those that replaced others.

        A status that was recorded during a write may not be part of it, so it needs another one.
        """
        newer = {}
        for task_id, status in saved.items():
            current = self._unreported.get(task_id)
            if current is status:
                self._reporter.update(task_id, self._unreported.pop(task_id))
            elif current is not None:
                newer[task_id] = current
        return newer
