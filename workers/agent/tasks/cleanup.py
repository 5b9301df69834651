"""Remove the files, DNS links and sockets that no task on this node needs."""

import asyncio
import contextlib
from collections.abc import Callable, Collection
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, wait_event
from swarmd.state.dns_clients import remove_stale_links
from swarmd.state.task_dirs import TaskDirs
from workers.agent.executors import HoldsSockets
from workers.agent.executors.choose import Engines
from workers.agent.executors.errors import ExecutorError
from workers.agent.session.manager_contact import ManagerContact
from workers.agent.tasks.socket_retention import SocketRetention
from workers.agent.tasks.task_manager import TaskManager

_RECHECK_SECONDS: Final = 1.0


class Cleanup:
    """The loops that clean up after removed tasks."""

    def __init__(
        self,
        managers: Callable[[], Collection[TaskManager]],
        *,
        knows_all_tasks: Callable[[], bool],
        changed: Changes,
        contact: ManagerContact,
        engines: Engines,
        dirs: TaskDirs,
        clock: Clock,
    ) -> None:
        """Initialize the loops. `managers` includes the tasks that are being removed."""
        self._managers = managers
        self._knows_all_tasks = knows_all_tasks
        self._changed = changed
        self._contact = contact
        self._engines = engines
        self._dirs = dirs
        self._clock = clock
        self._files_removed = Changes()

    async def run(self) -> None:
        """Clean up until cancelled. The previous agent's tasks must have been adopted."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._remove_orphans())
            group.create_task(self._remove_dns_links())
            for holder in self._engines.socket_holders:
                group.create_task(self._close_sockets(holder))

    def remove_volatile_files(self, task_id: str) -> None:
        self._dirs.remove_volatile(task_id)
        self._files_removed.notify()

    async def _remove_orphans(self) -> None:
        """Remove what belongs to no task."""
        with_files = await asyncio.to_thread(self._dirs.task_ids)
        await self._changed.wait_until(self._knows_all_tasks)
        known = {manager.task.id for manager in self._managers()}
        self._engines.adopt(sorted(known))
        for task_id in with_files - known:
            self._dirs.remove(task_id)
            self._files_removed.notify()

    async def _remove_dns_links(self) -> None:
        """Delete stale links at startup, and once for each batch of removed tasks."""
        while True:
            removed = self._files_removed.next
            await asyncio.to_thread(remove_stale_links, self._dirs)
            await removed.wait()
            await self._clock.sleep(_RECHECK_SECONDS)

    async def _close_sockets(self, holder: HoldsSockets) -> None:
        """Close the sockets of services that have left this node, which only a manager knows."""
        retention = SocketRetention()
        while True:
            changed = self._changed.next
            recheck_seconds: float | None = _RECHECK_SECONDS
            with contextlib.suppress(ExecutorError):  # The executor reports its engine's outage.
                held = await holder.held_sockets()
                managers = self._managers() if held else ()
                states = ((manager.task, manager.has_exited) for manager in managers)
                closable = held if self._contact.is_connected else ()
                if due := retention.due(closable, states, self._clock.monotonic()):
                    await holder.close_sockets(due)
                if not retention.is_pending:
                    recheck_seconds = None
            await wait_event(changed, self._clock, recheck_seconds)
