"""Transfers, which replace a task on its own host with one that the other kind of node runs.

A task is transferred if its network has changed drivers, or if its node has become the standby of a
pair. Tasks cannot reach each other across drivers, so all of them are replaced at once, whatever
their update settings. The need is derived from the stored objects, so any leader can continue.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple

from swarmd import api
from swarmd.api import networks, nodes, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common.concurrency import iter_cooperatively
from swarmd.rules.lifecycle import task_restarts
from swarmd.rules.scheduling import pairs
from swarmd.store import AnyChange, Deleted, ReadTx, Select, Updated, WriteTx, by
from workers.manager.common import slots
from workers.manager.common.loop import Change, Loop
from workers.manager.common.placement import hosts
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.orchestrators import manual_starts, new_task
from workers.manager.orchestrators.replica_restarts import replacements
from workers.manager.orchestrators.versions import Purpose


class Transfer(NamedTuple):
    """A task and its replacement."""

    old: api.Task
    new: api.Task


class Transfers(Loop):
    """The loop that transfers tasks and keeps the labels of pairs up to date."""

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Network, {Updated}),
            Select(api.Service, {Updated}, _may_change_driver),
            Select(api.Node, {Updated, Deleted}, _changes_pair),
        )

    async def resync(self) -> None:
        self._queue_all()

    def handle_event(self, event: AnyChange) -> None:
        if isinstance(event.object, api.Service):
            self.queue(event.object.id)
        else:
            self._queue_all()

    async def reconcile(self) -> None:
        changes: list[Change] = []
        async for object_id in iter_cooperatively(self.take_queued()):
            tx = self.store.view()
            with self.guard:
                if service := tx.services.get(object_id):
                    changes += plan(tx, [service], self.clock.now(), self.rng)
                elif tx.nodes.get(object_id):
                    changes.append(partial(sync_pair, node_id=object_id))
        await self.commit(changes)

    def _queue_all(self) -> None:
        tx = self.store.view()
        paired = [node.id for node in tx.nodes.find() if pairs.partner_id(node)]
        self.queue(*paired)
        self.queue(*(s.id for s in tx.services.find() if paired or networks.needs_address(s.spec)))


def _may_change_driver(event: Any) -> bool:
    new, old = event.object, event.old
    return bool(new.endpoint != old.endpoint or (services.is_global(new) and new.spec != old.spec))


def _changes_pair(event: Any) -> bool:
    node = event.object
    return bool(pairs.partner_id(node)) and (
        isinstance(event, Deleted) or (node.spec, node.role) != (event.old.spec, event.old.role)
    )


def sync_pair(tx: WriteTx, node_id: str) -> None:
    """Record the role of the node's partner, or end the pair if the partner was removed."""
    if not pairs.partner_id(stored := tx.nodes.get(node_id)):
        return
    node = tx.nodes.copy(node_id)
    labels, partner = node.spec.annotations.labels, tx.nodes.get(pairs.partner_id(node))
    labels.pop(pairs.ON_MANAGER, None)
    if partner is None:
        labels.pop(pairs.STANDBY, None)
        del labels[pairs.PARTNER]
    elif nodes.is_manager(partner):
        labels[pairs.ON_MANAGER] = "true"
    if node != stored:
        tx.nodes.update(node)


def plan(tx: ReadTx, selected: Iterable[api.Service], now: float, rng: Random) -> list[Change]:
    """Return a change for each slot that needs a transfer. Its result is a Transfer or None."""
    keys = dict.fromkeys(
        (service.id, slots.key(service, task))
        for service in selected
        for task in tx.tasks.find(by.service(service.id))
        if _needs_transfer(tx, service, task)
    )
    return [partial(_transfer, service_id=key, slot=slot, now=now, rng=rng) for key, slot in keys]


def _needs_transfer(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    # A task that was rejected during its restart delay would otherwise sit out that delay.
    has_ended = tasks.is_terminal(task) and task.desired_state != api.TaskState.READY
    if not tasks.is_wanted_job(task) or has_ended or tasks.is_failure_hook(task):
        return False
    if task_restarts.is_cut_short(task):
        return False  # It may have started, and is not repeated.
    if task.networks and _has_moved_network(tx, service, task):
        return True
    node = tx.nodes.get(task.node_id)
    if node is None or tx.nodes.get(pairs.partner_id(node)) is None:
        return False
    if services.is_per_node(service):
        return not hosts.serves(tx, service, node)
    return not pairs.serves(node, pairs.task_driver(task))


def _has_moved_network(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    attached = [item.network for item in task.networks if networks.spans_nodes(item.network)]
    if any(networks.has_moved(network, tx.networks.get(network.id)) for network in attached):
        return True
    # A service without other networks moves by switching to the other driver's ingress network.
    return (
        bool(attached)
        and all(map(networks.is_ingress, attached))
        and hosts.service_driver(tx, service) not in ("", pairs.task_driver(task))
        and not is_dirty(service, task, tx.nodes.get(task.node_id))
    )


def _transfer(
    tx: WriteTx, service_id: str, slot: slots.Key, now: float, rng: Random
) -> Transfer | None:
    if (service := tx.services.get(service_id)) is None:
        return None
    found = slots.oldest_first(slots.find(tx, service_id, slot))
    leaving = [task for task in found if _needs_transfer(tx, service, task)]
    if not leaving:
        return None
    for task in leaving:
        replacements.shut_down(tx, task.id)
    manual_starts.release(tx, service_id)  # failures after a move must not delay the way back
    return replace(tx, leaving[0], service, now, rng)


def replace(
    tx: WriteTx, old: api.Task, service: api.Service, now: float, rng: Random
) -> Transfer | None:
    """Create a task that starts on the same host once `old` has stopped, unless its slot has one.

    This is not a restart, so the restart policy does not apply.
    """
    others = (
        task for task in slots.of(tx, service, old) if task.job_iteration == old.job_iteration
    )
    if any(map(tasks.is_wanted_job, others)):
        return None
    new = replacements.build_replacement(tx, old, service, now, rng, purpose=Purpose.TRANSFER)
    if old.node_id and not new.node_id:
        TaskLabel.HOST.write(new, old.node_id)
    new.desired_state = api.TaskState.READY
    return Transfer(old, new_task.put(tx, new, service))
