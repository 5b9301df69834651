"""Stores the node of each replica of a service with `swarmd.pin` or local data."""

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks
from swarmd.common.clock import Clock
from swarmd.rules.replicas import traits
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.store import AnyChange, Deleted, Select, Store, Updated, WriteTx, by
from workers.manager.common.loop import Change, Loop
from workers.manager.common.placement import affinity, data_homes

MAX_REMOVED_REPLICAS: Final = 1000
_REMOVED: Final = "removed"


class Pins(Loop):
    """Pins a replica when it starts, and releases pins with the option or the service."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._changes: list[Change] = []

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, {Updated, Deleted}, _changes_pins),
            Select(api.Task, {Updated}, self._starts_pinned_task),
        )

    async def resync(self) -> None:
        tx = self.store.view()
        service_ids = {
            service.id for service in tx.services.find() if affinity.remembers_nodes(service)
        }
        for service_id in sorted(service_ids | {pin.service_id for pin in tx.pins.find()}):
            self._plan_service(service_id)

    def handle_event(self, event: AnyChange) -> None:
        if isinstance(event.object, api.Task):
            self._changes.append(partial(_store_pin, task=event.object))
        else:
            self._plan_service(event.object.id)

    async def reconcile(self) -> None:
        changes, self._changes = self._changes, []
        await self.commit(changes)

    def _plan_service(self, service_id: str) -> None:
        tx = self.store.view()
        history = sorted(tx.tasks.find(by.service(service_id)), key=tasks.created)
        if affinity.remembers_nodes(tx.services.get(service_id)):
            newest = {task.slot: task for task in history if tasks.has_started(task)}
            self._changes += [partial(_store_pin, task=task) for task in newest.values()]
        elif service_id != _REMOVED:
            release = _retire_pin if tx.services.get(service_id) is None else _delete_pin
            pins = tx.pins.find(by.service(service_id))
            self._changes += [partial(release, pin_id=pin.id) for pin in pins]

    def _starts_pinned_task(self, event: Any) -> bool:
        task: api.Task = event.object
        starts = tasks.has_started(task) and not tasks.has_started(event.old)
        if tasks.is_running(task) and not tasks.is_running(event.old):
            starts |= options.of_task(task).data_directory
        return starts and affinity.remembers_nodes(self.store.view().services.get(task.service_id))


def _changes_pins(event: Any) -> bool:
    """Return whether a service gained or lost the option or its data, or was removed with it."""
    old = event.old if isinstance(event, Updated) else None
    rules = (affinity.has_pins, affinity.remembers_nodes)
    return any(rule(event.object) != rule(old) for rule in rules)


def _store_pin(tx: WriteTx, task: api.Task) -> None:
    service = tx.services.get(task.service_id)
    if not affinity.remembers_nodes(service) or tasks.is_failure_hook(task):
        return
    if not (affinity.has_pins(service) or traits.local_data(task)):
        return
    current = tx.tasks.get(task.id)
    is_live = current is not None and tasks.is_wanted_job(current) and tasks.is_assigned(current)
    if options.of_task(task).data_directory:
        if data_homes.is_outdated(tx, replica_data.used_by(task), task.node_id):
            return
        data_homes.claim(tx, task, is_live=is_live)
    if options.of_task(task).data_name:  # Its record ties all replicas to one node.
        _delete_pin(tx, affinity.pin_id(task))
    else:
        _write_pin(tx, task, is_live=is_live)


def _write_pin(tx: WriteTx, task: api.Task, *, is_live: bool) -> None:
    pin = affinity.new_pin(task.service_id, task.slot, task.node_id)
    pin.replica, pin.local_data[:] = replica_data.name_of(task), traits.local_data(task)
    if (stored := tx.pins.get(pin.id)) is None:
        tx.pins.create(pin)
    elif is_live:
        # The replica may have moved while the option was not set.
        pin.meta.CopyFrom(stored.meta)
        if pin != stored:
            tx.pins.update(pin)
    for former in affinity.former_pins(tx, task):
        tx.pins.delete(former.id)


def _retire_pin(tx: WriteTx, pin_id: str) -> None:
    """Keep the pin of a removed service only if a new service could use its local data."""
    if (pin := tx.pins.get(pin_id)) is None or not pin.local_data:
        _delete_pin(tx, pin_id)
        return
    pin = tx.pins.copy(pin_id)
    pin.service_id = _REMOVED
    tx.pins.update(pin)
    retired = tx.pins.find(by.service(_REMOVED))
    if len(retired) > MAX_REMOVED_REPLICAS:
        tx.pins.delete(min(retired, key=lambda other: other.meta.version.index).id)


def _delete_pin(tx: WriteTx, pin_id: str) -> None:
    if tx.pins.get(pin_id) is not None:
        tx.pins.delete(pin_id)
