"""Copies changed service options to current tasks, without replacing them.

Agents read them from their tasks: to order a shutdown or a boot without a manager, to limit the
restart backoff, and to limit the logs of removed tasks.
"""

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.rules import labels
from swarmd.rules.settings import options
from swarmd.store import AnyChange, Created, ReadTx, Select, Store, Updated, WriteTx, by
from workers.manager.common.loop import Loop

_LABELS: Final = (
    labels.DEPENDS_ON,
    options.OPTIONS["pin"].label,
    options.OPTIONS["run_at_boot"].label,
    options.OPTIONS["min_uptime"].label,
    options.OPTIONS["restart_max_delay"].label,
    options.OPTIONS["log_retention"].label,
    options.OPTIONS["log_retention_size"].label,
)


class DependencyLabels(Loop):
    """Keeps these labels of each current task equal to those of its service."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._to_check: list[api.Task] = []

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, {Updated}, _changes_labels),
            # A task that restarts with an older version inherits that version's labels.
            Select(api.Task, {Created}, lambda event: _is_stale(self.store.view(), event.object)),
        )

    async def resync(self) -> None:
        self._to_check = list(self.store.view().tasks.find())

    def handle_event(self, event: AnyChange) -> None:
        if isinstance(event, Created):
            self._to_check.append(event.object)
        else:
            self._to_check += self.store.view().tasks.find(by.service(event.object.id))

    async def reconcile(self) -> None:
        to_check, self._to_check = self._to_check, []
        tx = self.store.view()
        stale = [task.id async for task in iter_cooperatively(to_check) if _is_stale(tx, task)]
        await self.commit([partial(_copy_labels, task_id=task_id) for task_id in stale])


def _values(annotations: api.Annotations) -> list[str]:
    return [annotations.labels.get(label, "") for label in _LABELS]


def _changes_labels(event: Any) -> bool:
    return _values(event.object.spec.annotations) != _values(event.old.spec.annotations)


def _is_stale(tx: ReadTx, task: api.Task) -> bool:
    is_live = tasks.is_wanted_job(task) and not tasks.is_terminal(task)
    if not (is_live or TaskLabel.AWAITS_BOOT.read(task)):
        return False
    service = tx.services.get(task.service_id)
    if service is None:
        return False
    return _values(task.service_annotations) != _values(service.spec.annotations)


def _copy_labels(tx: WriteTx, task_id: str) -> None:
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or not _is_stale(tx, task):
        return
    task = tx.tasks.copy(task_id)
    for label, value in zip(_LABELS, _values(service.spec.annotations), strict=True):
        task.service_annotations.labels.pop(label, None)
        if value:
            task.service_annotations.labels[label] = value
    tx.tasks.update(task)
