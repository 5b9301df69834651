"""Prediction of the effect of draining nodes, losing nodes and scaling services.

The change is applied to an in-memory copy of the store. The orchestrators' rules, the allocator and
the scheduler then run on that copy, and stopping tasks are assumed to exit.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final, Self

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.api.protos.maintenance_pb2 import PlanRequest, PlanResponse, TaskChange
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, node_loss, stopping
from swarmd.store import ReadTx, Store, WriteTx, by
from swarmd.store.backend import Row
from swarmd.store.memory import MemoryBackend
from swarmd.store.tables import KIND_BY_NAME
from workers.manager.allocator.allocator import Allocator
from workers.manager.common import slots
from workers.manager.common.ipam.address_pool import AddressPool
from workers.manager.common.loop import Change
from workers.manager.common.placement import affinity, data_records, local_data
from workers.manager.features.maintenance import separations
from workers.manager.orchestrators import actions, replicated
from workers.manager.orchestrators.decision import Action
from workers.manager.orchestrators.moves import begin
from workers.manager.orchestrators.replica_restarts import replacements
from workers.manager.orchestrators.replica_restarts.replacements import shut_down
from workers.manager.scheduler.scheduler import Scheduler

_KINDS: Final = ("cluster", "node", "service", "task", "network", "volume", "pin", "data")
_Action = TaskChange.Action
_Replica = tuple[str, slots.Key]


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The objects that affect scheduling, by kind. Any thread may read them."""

    version: int
    objects: Mapping[str, Sequence[Any]]

    @classmethod
    def capture(cls, store: Store) -> Self:
        tx = store.view()
        tables = {name: getattr(tx, KIND_BY_NAME[name].table) for name in _KINDS}
        return cls(store.version, {name: table.find() for name, table in tables.items()})

    def to_backend(self) -> MemoryBackend:
        backend = MemoryBackend()
        backend.version = self.version
        backend.rows = {
            (kind, obj.id): Row(kind, obj.id, obj.meta.version.index, obj.SerializeToString())
            for kind, objects in self.objects.items()
            for obj in objects
        }
        return backend


def check_request(tx: ReadTx, request: PlanRequest) -> None:
    """Raise an error if the request names unknown objects or an impossible change."""
    for node_id in (
        *request.drained_node_ids,
        *request.lost_node_ids,
        *request.data_targets.values(),
    ):
        if tx.nodes.get(node_id) is None:
            raise NotFoundError("node", node_id)
    for service_id, replicas in request.replicas.items():
        service = tx.services.get(service_id)
        if service is None:
            raise NotFoundError("service", service_id)
        prefix = f"cannot scale {service.spec.annotations.name} to {replicas}"
        if not services.is_replicated(service):
            raise InvalidArgumentError(f"{prefix}: it is not a replicated service")
        if replicas > services.MAX_TASKS:
            raise InvalidArgumentError(f"{prefix}: the limit is {services.MAX_TASKS} replicas")


async def forecast(
    snapshot: Snapshot, request: PlanRequest, clock: Clock, rng: Random
) -> PlanResponse:
    """Return what would happen to each replica that the change affects."""
    async with Store(snapshot.to_backend(), clock) as store:
        tx, now = store.view(), clock.now()
        before = current_tasks(tx)
        await apply(store, list(_edit(request)))
        for service in filter(None, map(tx.services.get, sorted(request.replicas))):
            found = await replicated.classify_slots(tx.tasks.find(by.service(service.id)), service)
            await apply(store, list(replicated.plan(tx, service, found, now, rng)))
        node_ids = sorted({*request.drained_node_ids, *request.lost_node_ids})
        affected = [task for node_id in node_ids for task in tx.tasks.find(by.node(node_id))]
        await apply(store, [partial(_evict, task_id=t.id, now=now, rng=rng) for t in affected])
        if request.keeps_data:
            await apply(store, [partial(_pause, node_id=key) for key in request.drained_node_ids])
        service_ids = sorted({task.service_id for task in affected} | set(request.replicas))
        await apply(
            store, [change for key in service_ids for change in _recall_rejections(tx, key)]
        )
        await settle(store, clock, rng)
        changes = sorted(
            _compare(tx, before, request),
            key=lambda change: (change.service_name, change.slot, change.from_node_id),
        )
        separations.explain(tx, changes)
        return PlanResponse(
            changes=changes,
            loses_quorum=_loses_quorum(tx, request),
            affected=_find_affected(tx, changes),
        )


async def settle(store: Store, clock: Clock, rng: Random) -> None:
    """Let the stopping tasks exit, then allocate and schedule the new ones."""
    leaving = [task for task in store.view().tasks.find() if not tasks.is_wanted_job(task)]
    await apply(store, [partial(_exit, task_id=task.id) for task in leaving])
    addresses = AddressPool()
    await Allocator(store, clock, rng, addresses).allocate_existing()
    await Scheduler(store, clock, rng, addresses).schedule_existing()


async def apply(store: Store, changes: Sequence[Change]) -> list[Any]:
    """Commit the changes and return their results, or raise the first error."""
    results = await store.batch(changes)
    for result in results:
        if isinstance(result, Exception):
            raise result
    return results


def _edit(request: PlanRequest) -> Iterator[Change]:
    for node_id in sorted({*request.drained_node_ids, *request.lost_node_ids}):
        yield partial(_edit_node, node_id=node_id, request=request)
    for service_id, replicas in request.replicas.items():
        yield partial(_scale, service_id=service_id, replicas=replicas)
    for replica, node_id in request.data_targets.items():
        yield partial(_move_data, replica=replica, node_id=node_id)


def _move_data(tx: WriteTx, replica: str, node_id: str) -> None:
    home = data_records.copy_on(tx, node_id)
    record = data_records.edit(tx, replica)
    record.CopyFrom(ReplicaData(id=replica, meta=record.meta, home=home, copies=[home]))
    data_records.save(tx, record)
    if pin := affinity.pin_of(tx, replica):
        pin = tx.pins.copy(pin.id)
        pin.node_id = node_id
        tx.pins.update(pin)


def _edit_node(tx: WriteTx, node_id: str, request: PlanRequest) -> None:
    node = tx.nodes.copy(node_id)
    if node_id in request.drained_node_ids:
        node.spec.availability = api.NodeSpec.Availability.DRAIN
    if node_id in request.lost_node_ids:
        node.status.state = api.NodeStatus.State.DOWN
    tx.nodes.update(node)


def _pause(tx: WriteTx, node_id: str) -> None:
    node = tx.nodes.copy(node_id)
    node.spec.availability = api.NodeSpec.Availability.PAUSE
    node.spec.annotations.labels[nodes.REBOOTING] = ""
    tx.nodes.update(node)


def _scale(tx: WriteTx, service_id: str, replicas: int) -> None:
    service = tx.services.copy(service_id)
    service.spec.replicated.replicas = replicas
    tx.services.update(service)


def _evict(tx: WriteTx, task_id: str, now: float, rng: Random) -> None:
    """Take a task off its node, skipping the steps that only serve to avoid downtime."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or not tasks.is_wanted_job(task) or tasks.is_terminal(task):
        return
    if services.is_per_node(service):
        shut_down(tx, task_id)
        return
    replacements.start(tx, task_id, now)  # a task is only replaced once it is allowed to start
    if not all(map(tasks.is_terminal, actions.observe(tx, task, service).others)):
        shut_down(tx, task_id)
        return
    has_default_delay = node_loss.explicit_delay(service.spec) is None
    if actions.apply(tx, task_id, now, rng, delay_passed=has_default_delay) is Action.MOVE:
        begin(tx, task_id, [task_id], now, rng, stop=True)


def _recall_rejections(tx: ReadTx, service_id: str) -> Iterator[Change]:
    """Make a service's new tasks skip the nodes that would reject them again."""
    service = tx.services.get(service_id)
    if service is not None and (errors := affinity.rejecting_nodes(tx, service)):
        for task in tx.tasks.find(by.service(service_id)):
            if not task.node_id:
                yield partial(_skip_nodes, task_id=task.id, errors=errors)


def _skip_nodes(tx: WriteTx, task_id: str, errors: Mapping[str, str]) -> None:
    task = tx.tasks.copy(task_id)
    TaskLabel.SKIPPED_NODES.write(task, frozenset(errors) - {TaskLabel.PREVIOUS_NODE.read(task)})
    TaskLabel.REJECTION.write(task, errors[min(errors)])
    tx.tasks.update(task)


def _exit(tx: WriteTx, task_id: str) -> None:
    task = tx.tasks.get(task_id)
    if task is not None and tasks.is_assigned(task) and not _is_lost(tx, task):
        task = tx.tasks.copy(task_id)
        task.status.state = api.TaskState.SHUTDOWN
        tx.tasks.update(task)


def _is_lost(tx: ReadTx, task: api.Task) -> bool:
    return nodes.is_down(tx.nodes.get(task.node_id))


def current_tasks(tx: ReadTx) -> dict[_Replica, api.Task]:
    """Return the task of each replica, or the more advanced one if it has two."""
    live = (
        task
        for task in tx.tasks.find()
        if task.service_id and tasks.is_wanted_job(task) and not tasks.is_terminal(task)
    )
    ordered = sorted(live, key=lambda task: task.status.state)
    return {
        (task.service_id, slots.key(tx.services.get(task.service_id), task)): task
        for task in ordered
    }


def _compare(
    tx: ReadTx, before: Mapping[_Replica, api.Task], request: PlanRequest
) -> Iterator[TaskChange]:
    after = current_tasks(tx)
    for key in {**before, **after}:
        old, new = before.get(key), after.get(key)
        service = tx.services.get(key[0])
        if service is None:
            continue
        if new is None:
            assert old is not None
            action, reason = _without_task(tx, service, old)
        elif old is not None and old.id == new.id and new.node_id not in request.lost_node_ids:
            if tasks.belongs_to_job(old) and old.node_id in request.drained_node_ids:
                action, reason = _Action.STOP, "it runs until it completes"
            elif tasks.is_assigned(new) and not tasks.is_assigned(old):
                action, reason = (
                    _Action.START,
                    local_data.left_behind(tx, new) or "it is pending now",
                )
            else:
                continue
        elif tasks.is_assigned(new) and not _is_lost(tx, new):
            action = _Action.START if old is None else _Action.MOVE
            reason = local_data.left_behind(tx, new) or _unverified_directory(tx, new)
        else:
            action, reason = _Action.UNAVAILABLE, new.status.err or _why_unavailable(tx, new)
        is_placed = new is not None and action in (_Action.START, _Action.MOVE)
        yield TaskChange(
            action=action,
            service_id=service.id,
            service_name=service.spec.annotations.name,
            slot=key[1] if isinstance(key[1], int) else 0,
            task_id="" if old is None else old.id,
            from_node_id="" if old is None else old.node_id,
            to_node_id=new.node_id if new is not None and is_placed else "",
            reason=reason,
        )


def _find_affected(tx: ReadTx, changes: Sequence[TaskChange]) -> list[PlanResponse.Affected]:
    """Return the active services that depend on one that loses its last replica."""
    current, members = current_tasks(tx).values(), tx.services.find()
    active = {task.service_id for task in current}
    served = {t.service_id for t in current if tasks.is_assigned(t) and not _is_lost(tx, t)}
    lost = sorted({change.service_name for change in changes if change.service_id not in served})
    graph = dependencies.dependents(members)
    clients = {name: dependencies.reachable(graph, name) for name in lost}
    names = sorted(
        item.spec.annotations.name
        for item in members
        if item.id in active or (runs.has_schedule(item) and not stopping.is_stopped(item.spec))
    )
    return [
        PlanResponse.Affected(service_name=name, dependencies=needed)
        for name in names
        if (needed := [other for other in lost if name in clients[other]])
    ]


def _without_task(
    tx: ReadTx, service: api.Service, old: api.Task
) -> tuple[TaskChange.Action.ValueType, str]:
    if services.is_per_node(service):
        return _Action.STOP, "it runs once per node"
    stored = tx.tasks.get(old.id)
    if stored is None or stored.desired_state == api.TaskState.REMOVE:
        return _Action.STOP, "the service is scaled down"
    return _Action.UNAVAILABLE, "its restart policy does not allow a replacement"


def _unverified_directory(tx: ReadTx, task: api.Task) -> str:
    """Return a notice if a host process needs a directory on a node on which it has never run."""
    directory = task.spec.container.dir
    if not tasks.is_host_process(task) or not directory.startswith("/") or directory == "/":
        return ""
    peers = tx.tasks.find(by.all_of(by.node(task.node_id), by.service(task.service_id)))
    return "" if any(map(tasks.has_started, peers)) else f"it needs {directory} on the new node"


def _why_unavailable(tx: ReadTx, task: api.Task) -> str:
    return "it waits for its node" if _is_lost(tx, task) else task.status.message


def _loses_quorum(tx: ReadTx, request: PlanRequest) -> bool:
    managers = tx.nodes.find(by.role(api.NodeRole.MANAGER))
    remaining = sum(not nodes.is_down(node) for node in managers)
    loses_manager = any(node.id in request.lost_node_ids for node in managers)
    return loses_manager and remaining <= len(managers) // 2
