"""The orchestrator for replicated services, which run one task in each numbered slot."""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple

from swarmd import api
from swarmd.api import images, nodes, services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.common.logs import fields, get_logger
from swarmd.store import AnyChange, Deleted, ReadTx, Select, Store, WriteTx, by, get_cluster
from workers.manager.common import slots
from workers.manager.common.loop import Change
from workers.manager.common.placement import affinity
from workers.manager.common.slots import Slot
from workers.manager.orchestrators import actions, event_filters, new_task, recovery
from workers.manager.orchestrators.batch_loop import BatchLoop
from workers.manager.orchestrators.removals import remove
from workers.manager.orchestrators.replica_restarts import restart_policy
from workers.manager.orchestrators.updater import Updater

log = get_logger(__name__)


class Replicated(BatchLoop):
    """The loop that scales replicated services and restarts their tasks."""

    def __init__(self, store: Store, clock: Clock, rng: Random, updater: Updater) -> None:
        super().__init__(store, clock, rng)
        self._updater = updater
        self._to_restart: dict[str, None] = {}
        self._pinned: dict[str, None] = {}  # tasks that wait for a node that is down

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, where=event_filters.service_filter(services.is_replicated)),
            Select(api.Task, where=event_filters.may_empty_slot),
            Select(api.Node, where=_affects_tasks),
        )

    async def resync(self) -> None:
        tx = self.store.view()
        self._to_restart |= await recovery.find_missed_restarts(tx, services.is_replicated)
        self.queue(*(service.id for service in filter(services.is_replicated, tx.services.find())))

    def handle_event(self, event: AnyChange) -> None:
        obj = event.object
        # A changed service or another node that is up may release them.
        if isinstance(obj, api.Service) or (isinstance(obj, api.Node) and not nodes.is_down(obj)):
            self._to_restart.update(self._pinned)
            self._pinned.clear()
        if isinstance(obj, api.Service):
            self.queue(obj.id)
        elif isinstance(obj, api.Node):
            self._handle_node(self.store.view(), obj.id)
        elif isinstance(event, Deleted) or not tasks.is_wanted(obj):
            self.queue(obj.service_id)
        else:
            self._check(self.store.view(), obj)

    async def reconcile(self) -> None:
        await self._restart()
        async for service_id in iter_cooperatively(self.take_queued(), 1):
            with self.guard:
                await self._reconcile_service(service_id)
        await self.commit_batches()

    async def _restart(self) -> None:
        to_restart, self._to_restart = self._to_restart, {}
        if to_restart:
            change = partial(actions.apply, now=self.clock.now(), rng=self.rng)
            await self.commit([partial(change, task_id=task_id) for task_id in to_restart])
            tx = self.store.view()
            for task in filter(None, map(tx.tasks.get, to_restart)):
                if tasks.is_wanted(task) and TaskCondition.PINNED.holds(task.status):
                    self._pinned[task.id] = None

    async def _reconcile_service(self, service_id: str) -> None:
        tx = self.store.view()
        service = tx.services.get(service_id)
        if service is None:
            self.plan(service_id, ())
        elif services.is_replicated(service):
            if service.spec.replicated.replicas > services.MAX_TASKS:
                details = fields(service=service.id, limit=services.MAX_TASKS)
                log.warning("service has too many tasks: scale it down", extra=details)
            service_slots = await classify_slots(tx.tasks.find(by.service(service.id)), service)
            self.plan(service_id, plan(tx, service, service_slots, self.clock.now(), self.rng))

    def on_plan_finished(self, service_id: str) -> None:
        """Hand the service to the updater now that it has the right number of slots."""
        self._updater.request(service_id)

    def _handle_node(self, tx: ReadTx, node_id: str) -> None:
        if nodes.can_keep_tasks(tx.nodes.get(node_id)):
            return
        for task in tx.tasks.find(by.node(node_id)):
            self._check(tx, task)

    def _check(self, tx: ReadTx, task: api.Task) -> None:
        if recovery.needs_restart(tx, task) and services.is_replicated(
            tx.services.get(task.service_id)
        ):
            self._to_restart[task.id] = None


class ServiceSlots(NamedTuple):
    """The slots of a service."""

    all: dict[int, Slot]
    filled: dict[int, Slot]
    """The current occupants of each occupied slot."""
    vacant: dict[int, Slot]
    """The slots that contain only task history."""


def plan(
    tx: ReadTx, service: api.Service, service_slots: ServiceSlots, now: float, rng: Random
) -> Iterator[Change]:
    """Yield the changes that scale a service to its replica count.

    A service whose count exceeds the task limit, which older releases accepted, gets no new tasks.
    """
    _, filled, vacant = service_slots
    replicas = service.spec.replicated.replicas
    shortfall = replicas - len(filled) if replicas <= services.MAX_TASKS else 0
    missing = _free_numbers(tx, service, filled, shortfall) if shortfall > 0 else []
    # A new task inherits the history of its slot.
    continued = {number: vacant.pop(number, []) for number in missing}
    yield from _plan_new_tasks(tx, service, continued, now, rng)
    for slot in _surplus(service, filled):
        # Remove the history too, or an exited task that is not restarted would occupy the slot.
        history = (task for task in service_slots.all[slot[0].slot] if task not in slot)
        yield from (partial(remove, task_id=task.id) for task in history)
        yield partial(_remove_slot, service_id=service.id, number=slot[0].slot)
    for slot in vacant.values():
        yield from (partial(delete_when_stopped, task_id=task.id) for task in slot)


def _free_numbers(
    tx: ReadTx, service: api.Service, filled: Mapping[int, Slot], count: int
) -> list[int]:
    """Return the slots to fill, beginning with those that have left files on a node."""
    known = {affinity.slot_of(pin) for pin in tx.pins.find(by.service(service.id))}
    candidates = (*sorted(known - filled.keys()), *slots.free_numbers(filled, count))
    return list(dict.fromkeys(candidates))[:count]


def _remove_slot(tx: WriteTx, service_id: str, number: int) -> None:
    """Remove a slot's tasks, including one that the updater has created since the plan."""
    for task in tx.tasks.find(by.slot(service_id, number)):
        remove(tx, task.id)


def _surplus(service: api.Service, filled: Mapping[int, Slot]) -> list[Slot]:
    """Return the slots to remove: the highest, if files or ports depend on the slot number."""
    replicas, spec = service.spec.replicated.replicas, service.spec.task
    container = spec.container
    texts = (*container.command, *container.args, *container.env, container.dir)
    numbered = tasks.node_constraint(spec) or any(".Task.Slot" in text for text in texts)
    if affinity.remembers_nodes(service) or (numbered and images.is_host(container.image)):
        return [filled[number] for number in sorted(filled)[replicas:]]
    return slots.surplus(list(filled.values()), replicas)


def delete_when_stopped(tx: WriteTx, task_id: str) -> None:
    """Delete a task of a vacant slot, or mark it for removal if it may still be running."""
    task = tx.tasks.get(task_id)
    if task is None:
        return
    if tasks.is_terminal(task) or task.status.state < api.TaskState.ASSIGNED:
        tx.tasks.delete(task_id)
    else:
        remove(tx, task_id)


def _affects_tasks(event: Any) -> bool:
    return event_filters.is_node_change(event) or not nodes.can_keep_tasks(event.object)


async def classify_slots(service_tasks: Sequence[api.Task], service: api.Service) -> ServiceSlots:
    """Group a service's tasks by slot, and separate the occupied slots from the vacant ones."""
    service_slots = ServiceSlots(slots.by_number(service_tasks), {}, {})
    async for number, slot in iter_cooperatively(service_slots.all.items()):
        occupants = restart_policy.occupants(slot, service)
        if occupants:
            service_slots.filled[number] = occupants
        else:
            service_slots.vacant[number] = slot
    return service_slots


def _plan_new_tasks(
    tx: ReadTx, service: api.Service, missing: Mapping[int, Slot], now: float, rng: Random
) -> Iterator[Change]:
    template = new_task.template(service, get_cluster(tx), now)
    for number, history in missing.items():
        yield partial(
            new_task.create,
            template=template,
            task_id=ids.new_id(rng),
            slot=number,
            after=history,
            history=history,
        )
