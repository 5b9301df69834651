"""Shutdown of the tasks of removed services. The reaper deletes them once they stop."""

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.clock import Clock
from swarmd.store import Deleted, Event, Select, Store, WriteTx, by
from workers.manager.orchestrators import recovery
from workers.manager.orchestrators.loop import Loop


class Removals(Loop):
    """The loop that sets the desired state of a removed service's tasks to REMOVE."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._to_remove: dict[str, None] = {}

    def selects(self) -> Sequence[Select[Any]]:
        return (Select(api.Service, actions={Deleted}),)

    async def resync(self) -> None:
        abandoned = await recovery.find_abandoned(self.store.view())
        self._to_remove.update(dict.fromkeys(task.id for task in abandoned))

    def handle_event(self, event: Event) -> None:
        if isinstance(event, Deleted):
            remaining = self.store.view().tasks.find(by.service(event.object.id))
            self._to_remove.update(dict.fromkeys(task.id for task in remaining))

    async def reconcile(self) -> None:
        to_remove, self._to_remove = self._to_remove, {}
        await self.commit([partial(remove, task_id=task_id) for task_id in to_remove])


def remove(tx: WriteTx, task_id: str) -> api.Task | None:
    """Mark a task for removal. Return None if it is missing or already marked."""
    task = tx.tasks.get(task_id)
    if task is None or task.desired_state >= api.TaskState.REMOVE:
        return None
    updated = tx.tasks.copy(task_id)
    updated.desired_state = api.TaskState.REMOVE
    return tx.tasks.update(updated)
