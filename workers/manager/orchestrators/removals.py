"""Shutdown of the tasks of removed services. The reaper deletes them once they stop."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from swarmd import api
from swarmd.store import AnyChange, Deleted, Select, WriteTx, by
from workers.manager.common.loop import Loop
from workers.manager.common.placement import exclusive
from workers.manager.orchestrators import recovery


class Removals(Loop):
    """The loop that sets the desired state of a removed service's tasks to REMOVE."""

    def selects(self) -> Sequence[Select[Any]]:
        return (Select(api.Service, actions={Deleted}),)

    async def resync(self) -> None:
        abandoned = await recovery.find_abandoned(self.store.view())
        self.queue(*(task.id for task in abandoned))

    def handle_event(self, event: AnyChange) -> None:
        remaining = self.store.view().tasks.find(by.service(event.object.id))
        self.queue(*(task.id for task in remaining))

    async def reconcile(self) -> None:
        await self.commit([partial(remove, task_id=task_id) for task_id in self.take_queued()])


def remove(tx: WriteTx, task_id: str) -> api.Task | None:
    """Mark a task for removal. Return None if it is missing or already marked."""
    task = tx.tasks.get(task_id)
    if task is None or task.desired_state >= api.TaskState.REMOVE:
        return None
    updated = tx.tasks.copy(task_id)
    exclusive.release_if_waiting(updated)
    updated.desired_state = api.TaskState.REMOVE
    return tx.tasks.update(updated)
