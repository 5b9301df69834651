"""The loop that replaces tasks whose agents report that they exceed `swarmd.restart-memory`."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.common.concurrency import iter_cooperatively
from swarmd.common.logs import fields, get_logger
from swarmd.errors import FailedPreconditionError
from swarmd.rules.lifecycle.moves import Reason
from swarmd.store import AnyChange, Select, Updated, WriteTx, by
from workers.manager.common.loop import Loop
from workers.manager.orchestrators import moves

log = get_logger(__name__)


class MemoryRestarts(Loop):
    """Turns each request into a move, which follows the service's update settings."""

    def selects(self) -> Sequence[Select[Any]]:
        return (Select(api.Task, {Updated}, _is_new_request),)

    async def resync(self) -> None:
        running = self.store.view().tasks.find(by.task_state(api.TaskState.RUNNING))
        async for task in iter_cooperatively(running):
            if TaskCondition.MEMORY_EXCEEDED.holds(task.status):
                self.queue(task.id)

    def handle_event(self, event: AnyChange) -> None:
        self.queue(event.object.id)

    async def reconcile(self) -> None:
        await self.commit([partial(_restart, task_id=task_id) for task_id in self.take_queued()])


def _is_new_request(event: Any) -> bool:
    status = event.object.status
    return TaskCondition.MEMORY_EXCEEDED.holds(status) and status != event.old.status


def _restart(tx: WriteTx, task_id: str) -> None:
    task = tx.tasks.get(task_id)
    if task is None or not tasks.is_running(task):
        return
    try:
        moves.request(tx, task_id, Reason.MEMORY)
    except FailedPreconditionError as error:
        log.debug("task not restarted", extra=fields(reason=error))
    else:
        log.info("restarting task", extra=fields(task=tasks.name(task), reason=task.status.err))
