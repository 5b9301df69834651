"""The scheduler's model of a node: its tasks, free resources and recent failures."""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import nodes
from swarmd.rules.runtime.host_tasks import taken_ports
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.engines import EngineKind
from swarmd.rules.scheduling.resources import GenericPool, wanted

UNLIMITED: Final = 1 << 62
FAILURE_WINDOW_SECONDS: Final = 5 * 60.0
MAX_FAILURES: Final = 5

_COMPLETE: Final = api.TaskState.COMPLETE  # cached because protobuf enum lookups are slow

Port = tuple[int, int]  # protocol and number


class GroupKey(NamedTuple):
    """The key shared by interchangeable tasks: their service and spec version."""

    service_id: str
    spec_version: int
    task_id: str = ""  # set for a task without a spec version, which forms its own group


@dataclass(frozen=True, slots=True, weakref_slot=True)
class Demand:
    """The resources that each task of a group needs."""

    group: GroupKey
    nano_cpus: int = 0
    memory_bytes: int = 0
    generic: Mapping[str, int] | None = None
    ports: Sequence[Port] = ()
    max_replicas: int = 0


class Reservation(NamedTuple):
    """The resources that one task holds on a node."""

    demand: Demand
    desired: bool  # a stopping task holds resources but is not counted for spreading
    generic: Sequence[api.GenericResource]


def group_key(task: api.Task) -> GroupKey:
    """Return the key of the group in which the task is scheduled."""
    if task.HasField("spec_version"):
        return GroupKey(task.service_id, task.spec_version.index)
    return GroupKey(task.service_id, 0, task.id)


def task_demand(task: api.Task) -> Demand:
    """Return the resources that the task needs."""
    reservations = task.spec.resources.reservations
    return Demand(
        group=group_key(task),
        nano_cpus=reservations.nano_cpus,
        memory_bytes=reservations.memory_bytes,
        generic=wanted(reservations.generic) or None,
        ports=tuple(taken_ports(task)),
        max_replicas=task.spec.placement.max_replicas,
    )


def is_desired(task: api.Task) -> bool:
    """Return whether the task should run, as opposed to being shut down or removed."""
    return task.desired_state <= _COMPLETE


class NodeInfo:
    """A node, its tasks and its remaining resources."""

    __slots__ = (
        "by_service",
        "desired_tasks",
        "engines",
        "failures",
        "free_cpus",
        "free_memory",
        "generic",
        "id",
        "impaired",
        "node",
        "ports",
        "problems",
        "ready",
        "tasks",
        "version",
    )

    def __init__(self, node: api.Node) -> None:
        self.id = node.id
        self.tasks: dict[str, Reservation] = {}
        self.desired_tasks = 0
        self.by_service: dict[str, int] = {}
        self.ports: dict[Port, int] = {}
        self.failures: dict[GroupKey, deque[float]] = {}
        self.update(node)

    def update(self, node: api.Node) -> None:
        """Replace the node object and recompute the free resources."""
        self.node = node
        self.version = node.meta.version.index
        self.ready = nodes.can_take_tasks(node) and not nodes.is_outdated(node)
        self.engines = _engines(node)
        self.problems = node_problems.of(node)
        self.impaired = node_problems.impaired_engines(self.problems)
        total = node.description.resources
        self.free_cpus, self.free_memory = total.nano_cpus, total.memory_bytes
        self.generic = GenericPool(total.generic)
        for reservation in self.tasks.values():
            self._reserve(reservation.demand, 1)
            self.generic.take(reservation.generic)

    def add_task(self, task_id: str, reservation: Reservation) -> None:
        """Add a task or update its `desired` flag. This is idempotent."""
        before = self.tasks.get(task_id)
        if before is not None and before.desired == reservation.desired:
            return
        self.tasks[task_id] = (
            reservation if before is None else before._replace(desired=reservation.desired)
        )
        if before is None:
            self._adjust_usage(reservation.demand, 1)
            self.generic.take(reservation.generic)
        delta = reservation.desired - (before is not None and before.desired)
        self._adjust_task_count(reservation.demand.group.service_id, delta)

    def add_new_tasks(self, task_ids: Sequence[str], demand: Demand) -> None:
        """Add new tasks of one group in bulk. They must not use generic resources."""
        self.tasks.update(dict.fromkeys(task_ids, Reservation(demand, desired=True, generic=())))
        self._adjust_usage(demand, len(task_ids))
        self._adjust_task_count(demand.group.service_id, len(task_ids))

    def remove_task(self, task_id: str) -> bool:
        """Remove a task and return whether it was present."""
        reservation = self.tasks.pop(task_id, None)
        if reservation is None:
            return False
        self._adjust_usage(reservation.demand, -1)
        self.generic.release(reservation.generic)
        self._adjust_task_count(reservation.demand.group.service_id, -reservation.desired)
        return True

    def capacity(self, demand: Demand) -> int:
        """Return how many more tasks with this demand fit on the node."""
        capacity = self.resource_capacity(demand)
        if demand.ports:
            capacity = min(capacity, 1)  # a second task would need the same ports
        if demand.max_replicas:
            count = self.by_service.get(demand.group.service_id, 0)
            capacity = min(capacity, demand.max_replicas - count)
        return max(capacity, 0)

    def resource_capacity(self, demand: Demand) -> int:
        """Return the capacity based on CPU, memory and generic resources only."""
        capacity = UNLIMITED
        if demand.nano_cpus:
            capacity = self.free_cpus // demand.nano_cpus
        if demand.memory_bytes:
            capacity = min(capacity, self.free_memory // demand.memory_bytes)
        if demand.generic and capacity > 0:
            capacity = min(capacity, self.generic.capacity(demand.generic, capacity))
        return capacity

    def record_failure(self, group: GroupKey, now: float, weight: int = 1) -> int:
        """Record a task failure and return the group's number of recent failures."""
        self.failures.setdefault(group, deque()).extend([now] * weight)
        for old in [old for old in self.failures if not self.recent_failures(old, now)]:
            del self.failures[old]
        return self.recent_failures(group, now)

    def recent_failures(self, group: GroupKey, now: float) -> int:
        """Return how many tasks of the group failed on this node within the failure window."""
        recent = self.failures.get(group)
        if recent is None:
            return 0
        while recent and recent[0] <= now - FAILURE_WINDOW_SECONDS:
            recent.popleft()
        return len(recent)

    def _adjust_usage(self, demand: Demand, count: int) -> None:
        self._reserve(demand, count)
        for port in demand.ports:
            self.ports[port] = self.ports.get(port, 0) + count
            if not self.ports[port]:
                del self.ports[port]

    def _reserve(self, demand: Demand, count: int) -> None:
        self.free_cpus -= demand.nano_cpus * count
        self.free_memory -= demand.memory_bytes * count

    def _adjust_task_count(self, service_id: str, delta: int) -> None:
        if not delta:
            return
        self.desired_tasks += delta
        self.by_service[service_id] = self.by_service.get(service_id, 0) + delta
        if not self.by_service[service_id]:
            del self.by_service[service_id]


def _engines(node: api.Node) -> frozenset[str]:
    """Return the node's engines. SwarmKit agents report none and always have Docker."""
    names = _engine_names(node.description.engine.plugins)
    return names or frozenset({EngineKind.DOCKER})


def _engine_names(plugins: Iterable[api.PluginDescription]) -> frozenset[str]:
    return frozenset(plugin.name for plugin in plugins if plugin.type == "Engine")
