"""Orphaning of tasks whose node has been down for a day."""

from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.store import Store, WriteTx, by
from workers.manager.common.write_retry import is_store_failure
from workers.manager.dispatcher.heartbeats import Deadlines

ORPHANED_AFTER_SECONDS: Final = 24 * 3600.0
_RETRY_SECONDS: Final = 60.0

log = get_logger(__name__)


class Orphans:
    """The orphan timers of the nodes that are down."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._deadlines = Deadlines(clock)

    def start_timer(self, node_id: str) -> None:
        self._deadlines.set(node_id, ORPHANED_AFTER_SECONDS)

    def cancel_timer(self, node_id: str) -> None:
        """Cancel the timer of a node that has reconnected or was removed."""
        self._deadlines.drop(node_id)

    def clear(self) -> None:
        self._deadlines.clear()

    async def run(self) -> None:
        """Orphan a node's tasks when its timer expires, until cancelled."""
        while True:
            for node_id in await self._deadlines.next_due():
                log.warning(
                    "node has been down for too long: orphaning its tasks",
                    extra=fields(node=node_id),
                )
                await self._orphan_tasks(node_id)

    async def _orphan_tasks(self, node_id: str) -> None:
        tasks = self._store.view().tasks.find(by.node(node_id))
        changes = [_orphan(task.id) for task in tasks if _may_run(task)]
        # Set the timer first, so that a node that reconnects during the write cancels it.
        self._deadlines.set(node_id, _RETRY_SECONDS)
        if not any(map(is_store_failure, await self._store.batch(changes))):
            self._deadlines.drop(node_id)


def _may_run(task: api.Task) -> bool:
    """Return whether the task was assigned and is not known to have finished."""
    return api.TaskState.ASSIGNED <= task.status.state <= api.TaskState.RUNNING


def _orphan(task_id: str) -> Callable[[WriteTx], None]:
    def change(tx: WriteTx) -> None:
        task = tx.tasks.copy(task_id)
        if _may_run(task):
            task.status.state = api.TaskState.ORPHANED
            tx.tasks.update(task)

    return change
