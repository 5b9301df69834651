"""The loop that replaces tasks whose agents report that they exceed `swarmd.restart-memory`."""

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.moves import Reason
from swarmd.clock import Clock, iter_cooperatively
from swarmd.errors import FailedPreconditionError
from swarmd.logs import fields, get_logger
from swarmd.store import Event, Select, Store, Updated, WriteTx, by
from workers.manager.orchestrators import moves
from workers.manager.orchestrators.loop import Loop

log = get_logger(__name__)


class MemoryRestarts(Loop):
    """Turns each request into a move, which follows the service's update settings."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._requested: dict[str, None] = {}

    def selects(self) -> Sequence[Select[Any]]:
        return (Select(api.Task, {Updated}, _is_new_request),)

    async def resync(self) -> None:
        running = self.store.view().tasks.find(by.task_state(api.TaskState.RUNNING))
        async for task in iter_cooperatively(running):
            if TaskCondition.MEMORY_EXCEEDED.holds(task.status):
                self._requested[task.id] = None

    def handle_event(self, event: Event) -> None:
        if isinstance(event, Updated):
            self._requested[event.object.id] = None

    async def reconcile(self) -> None:
        requested, self._requested = self._requested, {}
        await self.commit([partial(_restart, task_id=task_id) for task_id in requested])


def _is_new_request(event: Any) -> bool:
    status = event.object.status
    return TaskCondition.MEMORY_EXCEEDED.holds(status) and status != event.old.status


def _restart(tx: WriteTx, task_id: str) -> None:
    task = tx.tasks.get(task_id)
    if task is None or not tasks.is_running(task):
        return
    try:
        moves.request(tx, task_id, Reason.RESTART)
    except FailedPreconditionError as error:
        log.debug("task not restarted", extra=fields(reason=error))
    else:
        log.info("restarting task", extra=fields(task=tasks.name(task), reason=task.status.err))
