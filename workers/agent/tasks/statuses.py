"""Save each task status before reporting it.

An agent crash must not revert a status that was already reported. Statuses that change during a
write are saved together in the next one.
"""

import asyncio

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.rules.lifecycle import health_checks
from swarmd.rules.settings import options
from workers.agent.session.reporter import Reporter
from workers.agent.tasks.boots import Boot
from workers.agent.tasks.task_db import TaskDb

_Batch = dict[str, tuple[api.Task, api.TaskStatus]]


class Statuses:
    """The pipeline from the task managers through the database to the reporter."""

    def __init__(self, db: TaskDb, reporter: Reporter, boot: Boot | None = None) -> None:
        self._boot = boot or Boot()
        self._db = db
        self._reporter = reporter
        self._unreported: _Batch = {}
        self._wake = asyncio.Event()

    def record(self, task: api.Task, status: api.TaskStatus) -> None:
        """Queue a status to be saved and reported. The caller must not modify it afterwards."""
        self._db.put_status(task.id, self._boot.stamp(status))
        self._unreported[task.id] = task, status
        self._wake.set()

    def announce(self, task_id: str, status: api.TaskStatus) -> None:
        """Report a final status that a saved stop reason has already decided."""
        self._reporter.update(task_id, status)

    async def wait_saved(self) -> None:
        """Wait until all statuses recorded so far would survive a crash of the agent."""
        await self._db.flush()

    async def wait_durable(self) -> None:
        """Wait until they would also survive a power cut, unless the disk has a problem."""
        await self._db.sync()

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

    def _report(self, saved: _Batch) -> _Batch:
        """Report the saved statuses that are still current, and return those that replaced others.

        A status that was recorded during a write may not be part of it, so it needs another one.
        """
        newer = {}
        for task_id, entry in saved.items():
            current = self._unreported.get(task_id)
            if current is entry:
                task, status = self._unreported.pop(task_id)
                self._reporter.update(task_id, status, is_passing=is_passing(task, status))
            elif current is not None:
                newer[task_id] = current
        return newer


def is_passing(task: api.Task, status: api.TaskStatus) -> bool:
    """Return whether a manager needs the status only if it lasts.

    A manager must learn promptly that a program may have run. STARTING can therefore wait only if
    RUNNING follows the exec at once.
    """
    if status.err or status.state not in (api.TaskState.PREPARING, api.TaskState.STARTING):
        return False
    if status.state == api.TaskState.PREPARING:
        return True
    values = options.of_task(task)
    is_awaited = health_checks.has_check(task) or values.notify or values.socket
    is_special = task.endpoint.ports or tasks.belongs_to_job(task) or conditions.stop_reason(status)
    return tasks.is_host_process(task) and not (is_awaited or is_special)
