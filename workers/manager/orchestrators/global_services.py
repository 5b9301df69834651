"""The orchestrator for global services, which run one task on every eligible node."""

from collections.abc import Collection, Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.rules.lifecycle.moves import find_pair
from swarmd.rules.releases import canaries
from swarmd.rules.scheduling import pairs
from swarmd.rules.settings import options
from swarmd.store import AnyChange, Deleted, ReadTx, Select, Store, WriteTx, by, get_cluster
from workers.manager.common import slots
from workers.manager.common.loop import Change, Loop
from workers.manager.common.placement import fit, hosts
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.common.placement.unfinished_updates import has_same_tasks
from workers.manager.common.slots import Slot
from workers.manager.orchestrators import (
    actions,
    event_filters,
    new_task,
    recovery,
    updater,
    versions,
)
from workers.manager.orchestrators.replica_restarts import replacements, restart_policy


class GlobalServices(Loop):
    """The loop that creates, restarts and evicts the tasks of global services."""

    def __init__(self, store: Store, clock: Clock, rng: Random, updates: updater.Updater) -> None:
        super().__init__(store, clock, rng)
        self._updates = updates
        self._global: dict[str, None] = {}  # avoids scanning all services when a node joins
        self._to_restart: dict[str, None] = {}
        self._services: dict[str, None] = {}  # to reconcile on every node
        self._nodes: dict[str, None] = {}  # to reconcile for every service
        self._orphaned: dict[str, None] = {}  # tasks of nodes that were removed

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, where=event_filters.service_filter(services.is_global)),
            Select(api.Task, where=event_filters.may_empty_slot),
            Select(api.Node, where=event_filters.is_node_change),
        )

    async def resync(self) -> None:
        tx = self.store.view()
        self._to_restart |= await recovery.find_missed_restarts(tx, services.is_global)
        service_ids = [service.id for service in tx.services.find() if services.is_global(service)]
        self._global = dict.fromkeys(service_ids)
        self._services.update(self._global)

    def handle_event(self, event: AnyChange) -> None:
        obj = event.object
        if isinstance(obj, api.Service):
            self._services[obj.id] = self._global[obj.id] = None
            if isinstance(event, Deleted):
                del self._global[obj.id]
        elif isinstance(obj, api.Task) and (isinstance(event, Deleted) or not tasks.is_wanted(obj)):
            self._services[obj.service_id] = None
        elif isinstance(obj, api.Task):
            if obj.service_id in self._global:
                self._to_restart[obj.id] = None
        elif isinstance(event, Deleted):
            orphans = self.store.view().tasks.find(by.node(obj.id))
            self._orphaned.update(dict.fromkeys(task.id for task in orphans))
        else:
            self._nodes[obj.id] = None

    async def reconcile(self) -> None:
        pending = (self._to_restart, self._services, self._nodes, self._orphaned)
        self._to_restart, self._services, self._nodes, self._orphaned = {}, {}, {}, {}
        to_restart, all_services, all_nodes, orphaned = pending
        await self.commit([partial(delete, task_id=task_id) for task_id in orphaned])
        change = partial(actions.apply, now=self.clock.now(), rng=self.rng)
        await self.commit([partial(change, task_id=task_id) for task_id in to_restart])
        await self._reconcile_nodes(all_nodes)
        async for service_id in iter_cooperatively(all_services, 1):
            with self.guard:
                await self._reconcile_service(service_id)

    async def _reconcile_service(self, service_id: str) -> None:
        tx = self.store.view()
        service = tx.services.get(service_id)
        if service is not None and not services.is_global(service):
            return
        if service is not None:
            await self.commit(plan_service(tx, service, self.clock.now(), self.rng))
        self._updates.request(service_id)

    async def _reconcile_nodes(self, node_ids: Collection[str]) -> None:
        if not node_ids:
            return  # avoid loading every global service
        tx = self.store.view()
        global_services = list(filter(None, map(tx.services.get, self._global)))
        changes: list[Change] = []
        for node in filter(None, map(tx.nodes.get, node_ids)):
            with self.guard:
                changes += plan_node(tx, node, global_services, self.clock.now(), self.rng)
        await self.commit(changes)
        for service in global_services:
            if options.of_service(service.spec).depends_on or _has_open_update(service):
                self._updates.request(service.id)  # it may have resumed an old version


def _has_open_update(service: api.Service) -> bool:
    """Return whether an update is running, is paused or has yet to start."""
    if service.HasField("update_status"):
        return not services.update_completed(canaries.as_update(service))
    return service.HasField("previous_spec") and not has_same_tasks(
        service.previous_spec, service.spec
    )


def plan_service(tx: ReadTx, service: api.Service, now: float, rng: Random) -> list[Change]:
    """Return the changes that a service needs on all nodes. The updater handles outdated tasks."""
    grouped = slots.by_node(tx.tasks.find(by.service(service.id)))
    template = new_task.template(service, get_cluster(tx), now)
    changes: list[Change] = []
    for node in tx.nodes.find():
        node_tasks = grouped.pop(node.id, [])
        slot = restart_policy.occupants(node_tasks, service)
        if not fit.satisfies(service.spec.task, node):
            changes += _plan_shutdown(slot)
        elif not nodes.can_keep_tasks(node):
            changes += _plan_decisions(slot, now, rng)
        elif not slot and hosts.accepts_updates(tx, service, node):
            changes.append(_plan_task(template, node, node_tasks, rng))
    for orphans in grouped.values():
        changes += _plan_shutdown(orphans)
    return changes


def plan_node(
    tx: ReadTx, node: api.Node, global_services: Collection[api.Service], now: float, rng: Random
) -> list[Change]:
    """Return the changes that one node needs for the given services.

    Unless an update is open, outdated tasks are replaced immediately, without an update status. The
    constraint enforcer handles tasks whose constraints the node no longer satisfies.
    """
    node_tasks = tx.tasks.find(by.node(node.id))
    changes: list[Change] = []
    for service in global_services:
        slot = [task for task in node_tasks if task.service_id == service.id]
        if not nodes.can_keep_tasks(node):
            changes += _plan_decisions(slot, now, rng)
        elif hosts.accepts_updates(tx, service, node):
            clean, superseded = _partition(
                tx, restart_policy.occupants(slot, service), service, node
            )
            if not clean and any(map(updater.prepares_first, superseded)):
                replace = partial(updater.replace, service=service, now=now, rng=rng)
                changes.append(partial(replace, slot=superseded, in_rollout=False))
                continue
            changes += _plan_shutdown(superseded)
            if not clean:
                template = new_task.template(service, get_cluster(tx), now)
                add = _plan_task(template, node, slot, rng)
                known = frozenset(task.id for task in slot)
                changes.append(
                    partial(add_unless_replaced, add=add, template=template, node=node, known=known)
                )
    return changes


def add_unless_replaced(
    tx: WriteTx, add: Change, template: api.Task, node: api.Node, known: Collection[str]
) -> Any:
    """Add the task, unless the updater has created one on the node in the meantime."""
    node_tasks = tx.tasks.find(by.node(node.id))
    slot = [task for task in node_tasks if task.service_id == template.service_id]
    if any(tasks.is_wanted(task) and task.id not in known for task in slot):
        return None
    return add(tx)


def delete(tx: WriteTx, task_id: str) -> None:
    """Delete a global task whose node was removed."""
    task = tx.tasks.get(task_id)
    if task is not None and services.is_global(tx.services.get(task.service_id)):
        tx.tasks.delete(task_id)


def _partition(
    tx: ReadTx, occupants: Slot, service: api.Service, node: api.Node
) -> tuple[Slot, Slot]:
    """Split a slot into the up-to-date task to keep, if any, and the tasks to shut down."""
    if _has_open_update(service):
        return occupants, []  # the updater decides
    dirty = [
        task
        for task in occupants
        if is_dirty(service, task, node) and not versions.is_kept(tx, service, task)
    ]
    if (pair := find_pair(occupants)) and pair[1] not in dirty:
        return occupants, []  # the mover stops the old task
    clean = [task for task in occupants if task not in dirty]
    # An old task that runs until its replacement is prepared is stopped by DelayedStarts.
    replaced_id = TaskLabel.REPLACES.read(clean[0]) if clean else None
    return clean[:1], [task for task in dirty if task.id != replaced_id] + clean[1:]


def _plan_task(template: api.Task, node: api.Node, history: Slot, rng: Random) -> Change:
    """Return a change that creates a task on the node, to start after its predecessors stop."""
    create = partial(new_task.create, template=template, task_id=ids.new_id(rng), node_id=node.id)

    def create_in_pair(tx: WriteTx) -> api.Task | None:
        """Leave the slot to `transfers` if the partner's task occupies it."""
        slot, service = (
            slots.find(tx, template.service_id, node.id),
            tx.services.get(template.service_id),
        )
        known = {task.id for task in history}
        if service is None or any(
            task.id not in known for task in restart_policy.occupants(slot, service)
        ):
            return None
        return create(tx, after=slot, history=slot)

    return (
        create_in_pair
        if pairs.partner_id(node)
        else partial(create, after=history, history=history)
    )


def _plan_decisions(slot: Slot, now: float, rng: Random) -> list[Change]:
    return [
        partial(actions.apply, task_id=task.id, now=now, rng=rng) for task in slots.desired(slot)
    ]


def _plan_shutdown(slot: Collection[api.Task]) -> list[Change]:
    return [
        partial(replacements.shut_down, task_id=task.id) for task in slot if tasks.is_wanted(task)
    ]
