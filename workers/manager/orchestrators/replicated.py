"""Replicated services: as many slots filled as the spec says, each with one task."""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple

from swarmd import api, ids
from swarmd.api import images, nodes, services, tasks
from swarmd.clock import Clock, iter_cooperatively
from swarmd.logs import fields, get_logger
from swarmd.store import (
    Created,
    Deleted,
    Event,
    ReadTx,
    Select,
    Store,
    Updated,
    WriteTx,
    by,
    get_cluster,
)
from workers.manager.orchestrators import (
    event_filters,
    new_task,
    recovery,
    restart_policy,
    restarts,
    slots,
)
from workers.manager.orchestrators.batch_loop import BatchLoop
from workers.manager.orchestrators.loop import Change
from workers.manager.orchestrators.removals import remove
from workers.manager.orchestrators.slots import Slot
from workers.manager.orchestrators.updater import Updater
from workers.manager.placement import affinity

log = get_logger(__name__)


class Replicated(BatchLoop):
    """Fills missing slots, empties surplus ones, and replaces what ended or lost its node."""

    def __init__(self, store: Store, clock: Clock, random: Random, updater: Updater) -> None:
        super().__init__(store, clock, random)
        self._updater = updater
        self._to_restart: dict[str, None] = {}
        self._to_reconcile: dict[str, None] = {}
        self._pinned: dict[str, None] = {}  # tasks that wait for a node that is down

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, where=event_filters.service_filter(services.is_replicated)),
            Select(api.Task, where=self._matters),
            Select(api.Node, where=_affects_tasks),
        )

    async def resync(self) -> None:
        tx = self.store.view()
        unfinished = await recovery.find_missed_restarts(tx, services.is_replicated)
        self._to_restart.update(dict.fromkeys(task.id for task in unfinished))
        mine = [service.id for service in tx.services.find() if services.is_replicated(service)]
        self._to_reconcile.update(dict.fromkeys(mine))

    def handle_event(self, event: Event) -> None:
        if not isinstance(event, Created | Updated | Deleted):
            return
        one = event.object
        if not isinstance(one, api.Task):  # a changed service or node may release them
            self._to_restart.update(self._pinned)
            self._pinned.clear()
        if isinstance(one, api.Service):
            self._to_reconcile[one.id] = None
        elif isinstance(one, api.Node):
            self._note_node(self.store.view(), one.id)
        elif isinstance(event, Deleted):
            self._to_reconcile[one.service_id] = None
        elif recovery.needs_restart(self.store.view(), one):
            self._to_restart[one.id] = None

    async def reconcile(self) -> None:
        await self._restart()
        to_reconcile, self._to_reconcile = self._to_reconcile, {}
        async for service_id in iter_cooperatively(to_reconcile, 1):
            await self._reconcile(service_id)
        await self.commit_batches()

    async def _restart(self) -> None:
        to_restart, self._to_restart = self._to_restart, {}
        if to_restart:
            now = self.clock.now()
            change = partial(restart_replicated, now=now, random=self.rng)
            await self.commit([partial(change, task_id=task_id) for task_id in to_restart])
            tx = self.store.view()
            for task in filter(None, map(tx.tasks.get, to_restart)):
                if tasks.is_wanted(task) and tasks.is_unreachable(task):
                    self._pinned[task.id] = None

    async def _reconcile(self, service_id: str) -> None:
        tx = self.store.view()
        service = tx.services.get(service_id)
        if service is None:
            self.plan(service_id, ())
        elif services.is_replicated(service):
            if service.spec.replicated.replicas > services.MAX_TASKS:
                details = fields(service=service.id, limit=services.MAX_TASKS)
                log.warning("service has too many tasks: scale it down", extra=details)
            there = await _sort(tx.tasks.find(by.service(service.id)), service)
            self.plan(service_id, plan(tx, service, there, self.clock.now(), self.rng))

    def on_plan_finished(self, service_id: str) -> None:
        """The service has all its slots: the updater takes care of the tasks in them."""
        self._updater.request(service_id)

    def _note_node(self, tx: ReadTx, node_id: str) -> None:
        if nodes.can_keep_tasks(tx.nodes.get(node_id)):
            return
        for task in tx.tasks.find(by.node(node_id)):
            if recovery.needs_restart(tx, task):
                self._to_restart[task.id] = None

    def _matters(self, event: Any) -> bool:
        if isinstance(event, Deleted):
            return tasks.is_wanted(event.object)
        return event_filters.may_need_restart(event)


class ServiceSlots(NamedTuple):
    """The slots of a service."""

    all: dict[int, Slot]
    filled: dict[int, Slot]
    """By what fills them."""
    vacant: dict[int, Slot]
    """Of the past."""


def plan(
    tx: ReadTx, service: api.Service, there: ServiceSlots, now: float, random: Random
) -> Iterator[Change]:
    """What fills the slots that are missing and empties those that are too many.

    One that asks for more than a cluster can hold, as was once taken, keeps what it has.
    """
    _, filled, dead = there
    replicas = service.spec.replicated.replicas
    lacks = replicas - len(filled) if replicas <= services.MAX_TASKS else 0
    missing = slots.free_numbers(filled, max(0, lacks))
    # The new task continues the slot, and its history.
    continued = {number: dead.pop(number, []) for number in missing}
    yield from _add(tx, service, continued, now, random)
    for slot in _surplus(service, filled):
        # Its past goes too: an ended task that is not restarted would fill the slot again.
        yield from (partial(remove, task_id=task.id) for task in there.all[slot[0].slot])
    for slot in dead.values():
        yield from (partial(delete_when_stopped, task_id=task.id) for task in slot)


def _surplus(service: api.Service, filled: Mapping[int, Slot]) -> list[Slot]:
    """Return the slots to remove: the highest, if files or ports depend on the slot number."""
    replicas, spec = service.spec.replicated.replicas, service.spec.task
    container = spec.container
    texts = (*container.command, *container.args, *container.env, container.dir)
    numbered = tasks.node_constraint(spec) or any(".Task.Slot" in text for text in texts)
    if affinity.has_pins(service) or (numbered and images.is_host(container.image)):
        return [filled[number] for number in sorted(filled)[replicas:]]
    return slots.surplus(list(filled.values()), replicas)


def restart_replicated(tx: WriteTx, task_id: str, now: float, random: Random) -> Any:
    """Restart the task if a replicated service has it."""
    task = tx.tasks.get(task_id)
    if task is None or not services.is_replicated(tx.services.get(task.service_id)):
        return None
    if not recovery.needs_restart(tx, task) or affinity.keep_for_node(tx, task):
        return None
    return restarts.restart(tx, task_id, now, random)


def delete_when_stopped(tx: WriteTx, task_id: str) -> None:
    """Delete what is left of a slot that is no more; first it must have stopped."""
    task = tx.tasks.get(task_id)
    if task is None:
        return
    if tasks.is_terminal(task) or task.status.state < api.TaskState.ASSIGNED:
        tx.tasks.delete(task_id)
    else:
        remove(tx, task_id)


def _affects_tasks(event: Any) -> bool:
    return event_filters.is_node_change(event) or not nodes.can_keep_tasks(event.object)


async def _sort(found: Sequence[api.Task], service: api.Service) -> ServiceSlots:
    there = ServiceSlots(slots.by_number(found), {}, {})
    async for number, slot in iter_cooperatively(there.all.items()):
        filling = restart_policy.occupants(slot, service)
        if filling:
            there.filled[number] = filling
        else:
            there.vacant[number] = slot
    return there


def _add(
    tx: ReadTx, service: api.Service, missing: Mapping[int, Slot], now: float, random: Random
) -> Iterator[Change]:
    template = new_task.template(service, get_cluster(tx), now)
    for number, before in missing.items():
        yield partial(
            new_task.create,
            template=template,
            task_id=ids.new_id(random),
            slot=number,
            waits=restarts.any_stopping(tx, before),
            history=before,
        )
