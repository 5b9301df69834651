"""Copies a changed `swarmd.depends-on` label to current tasks, without replacing them.

Agents read it from their tasks to order a shutdown, or a boot without a manager.
"""

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import labels, tasks
from swarmd.clock import Clock, iter_cooperatively
from swarmd.store import Created, Event, ReadTx, Select, Store, Updated, WriteTx, by
from workers.manager.orchestrators.loop import Loop


class DependencyLabels(Loop):
    """Keeps the dependencies of each current task equal to those of its service."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._to_check: list[api.Task] = []

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, {Updated}, _changes_dependencies),
            # A task that restarts with an older version inherits that version's labels.
            Select(api.Task, {Created}, lambda event: _is_stale(self.store.view(), event.object)),
        )

    async def resync(self) -> None:
        self._to_check = list(self.store.view().tasks.find())

    def handle_event(self, event: Event) -> None:
        if isinstance(event, Created):
            self._to_check.append(event.object)
        elif isinstance(event, Updated):
            self._to_check += self.store.view().tasks.find(by.service(event.object.id))

    async def reconcile(self) -> None:
        to_check, self._to_check = self._to_check, []
        tx = self.store.view()
        stale = [task.id async for task in iter_cooperatively(to_check) if _is_stale(tx, task)]
        await self.commit([partial(_copy_label, task_id=task_id) for task_id in stale])


def _label(annotations: api.Annotations) -> str:
    return annotations.labels.get(labels.DEPENDS_ON, "")


def _changes_dependencies(event: Any) -> bool:
    return _label(event.object.spec.annotations) != _label(event.old.spec.annotations)


def _is_stale(tx: ReadTx, task: api.Task) -> bool:
    if not tasks.is_wanted_job(task) or tasks.is_terminal(task):
        return False
    service = tx.services.get(task.service_id)
    if service is None:
        return False
    return _label(task.service_annotations) != _label(service.spec.annotations)


def _copy_label(tx: WriteTx, task_id: str) -> None:
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if service is None:
        return
    task = tx.tasks.copy(task_id)
    task.service_annotations.labels.pop(labels.DEPENDS_ON, None)
    if value := _label(service.spec.annotations):
        task.service_annotations.labels[labels.DEPENDS_ON] = value
    tx.tasks.update(task)
