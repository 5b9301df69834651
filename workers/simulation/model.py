"""The cluster as its commits tell it: the tasks by slot and by node, and when each was let go.

This is the checker's own picture, made from the events alone: it asks nothing of the components.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from swarmd import api
from swarmd.api import labels, network_addresses, options
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.api.runs import is_failure_hook
from workers.simulation.run_tracker import RunTracker

SlotKey = tuple[str, int, str]  # service, slot, node of a service with one task on each node
ASSIGNED: Final = api.TaskState.ASSIGNED
RUNNING: Final = api.TaskState.RUNNING
COMPLETE: Final = api.TaskState.COMPLETE
READY: Final = api.TaskState.READY
_NODE_READY: Final = api.NodeStatus.State.READY
_NODE_DOWN: Final = api.NodeStatus.State.DOWN
_ACTIVE: Final = api.NodeSpec.Availability.ACTIVE
_DRAIN: Final = api.NodeSpec.Availability.DRAIN
_START_FIRST: Final = api.UpdateConfig.UpdateOrder.START_FIRST
_HOST: Final = api.PortConfig.PublishMode.HOST


def addresses(one: Any) -> tuple[str, ...]:
    """Its own on the networks: none for None."""
    return tuple(filter(network_addresses.is_own, network_addresses.of(one)))


@dataclass(slots=True)
class ClusterModel:
    """What is committed."""

    nodes: dict[str, api.Node] = field(default_factory=dict)
    services: dict[str, api.Service] = field(default_factory=dict)
    tasks: dict[str, api.Task] = field(default_factory=dict)
    breakers: dict[str, Breaker] = field(default_factory=dict)
    networks: dict[str, api.Network] = field(default_factory=dict)
    pins: dict[str, Pin] = field(default_factory=dict)
    runs: RunTracker = field(default_factory=RunTracker)
    slots: dict[SlotKey, dict[str, None]] = field(default_factory=lambda: defaultdict(dict))
    on_node: dict[str, dict[str, None]] = field(default_factory=lambda: defaultdict(dict))
    per_node: set[str] = field(default_factory=set)
    """The services that have one task on each node; those that are gone too."""
    overlaps: set[str] = field(default_factory=set)
    """The services that were ever asked to start the new task before the old one stops."""
    created_at: dict[str, float] = field(default_factory=dict)
    state_since: dict[str, float] = field(default_factory=dict)
    """When each task entered its state, in simulated time, which no clock fault changes."""
    holders: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    """The holder of each network address, by ID."""

    def update_addresses(self, old: Any, new: Any) -> None:
        """A virtual address is its service's, whoever goes by it."""
        for key in addresses(old):
            self.holders[key].discard(old.id)
        for key in addresses(new):
            self.holders[key].add(new.id)

    def free_addresses(self, network_id: str) -> int:
        """How many of that network nobody has."""
        network = self.networks.get(network_id)
        held = [key for key, ids in self.holders.items() if ids]
        # A service's former virtual address stays reserved while its old tasks run.
        held += [key for task in self.tasks.values() for key in network_addresses.of_task(task)]
        mine = {part for part in map(network_addresses.parts, held) if part[0] == network_id}
        return network_addresses.size(network) - len(mine) if network else 0

    def find_service(self, name: str) -> tuple[api.Service | None, list[api.Task]]:
        """The service of that name, and its tasks."""
        found = [one for one in self.services.values() if one.spec.annotations.name == name]
        mine = [one for one in self.tasks.values() if found and one.service_id == found[0].id]
        return next(iter(found), None), mine

    def put_service(self, service: api.Service) -> None:
        self.services[service.id] = service
        spec = service.spec
        if spec.WhichOneof("mode") in ("global", "global_job"):
            self.per_node.add(service.id)
        if _START_FIRST in (spec.update.order, spec.rollback.order):
            self.overlaps.add(service.id)

    def put_task(self, task: api.Task, now: float) -> None:
        old = self.tasks.get(task.id)
        self.tasks[task.id] = task
        if old is None or old.node_id != task.node_id:
            self.slots[self.slot_key(task)][task.id] = None
            if task.node_id:
                self.on_node[task.node_id][task.id] = None
        if old is None or old.status.state != task.status.state:
            self.state_since[task.id] = now
        self.created_at.setdefault(task.id, now)

    def drop_task(self, task: api.Task) -> None:
        self.tasks.pop(task.id, None)
        self.slots[self.slot_key(task)].pop(task.id, None)
        self.on_node[task.node_id].pop(task.id, None)
        self.state_since.pop(task.id, None)
        self.created_at.pop(task.id, None)

    def slot_key(self, task: api.Task) -> SlotKey:
        node_id = task.node_id if task.service_id in self.per_node else ""
        return task.service_id, task.slot, node_id

    def slot(self, place: SlotKey) -> list[api.Task]:
        return [self.tasks[one] for one in self.slots.get(place, ())]

    def slot_peers(self, task: api.Task) -> list[api.Task]:
        """The others of its slot, of the same run of a job; what follows a failure is of none."""
        found = self.slot(self.slot_key(task))
        iteration = task.job_iteration.index
        alike = (one for one in found if one.job_iteration.index == iteration)
        return [
            one
            for one in alike
            if one is not task and is_failure_hook(one) == is_failure_hook(task)
        ]

    def tasks_on(self, node_id: str) -> list[api.Task]:
        """Those that take resources there."""
        found = (self.tasks[one] for one in self.on_node.get(node_id, ()))
        return [task for task in found if ASSIGNED <= task.status.state <= RUNNING]

    def competitors(self, node_id: str, task: api.Task) -> list[api.Task]:
        """Return the tasks with which this one would have to share the node's resources."""
        excluded = (task.id, replaced_id(task))
        return [other for other in self.tasks_on(node_id) if other.id not in excluded]

    def pinned_node(self, task: api.Task) -> str:
        """Return the ID of the only node that may run the task's replica, or ""."""
        service = self.services.get(task.service_id)
        if service is None or service.id in self.per_node:
            return ""
        if not options.of_service(service.spec).pin:
            return ""
        pin = self.pins.get(f"{service.id}-{task.slot}")
        return pin.node_id if pin else task.annotations.labels.get(labels.PREVIOUS_NODE, "")

    def is_standby(self, task: api.Task) -> bool:
        """Return whether the task is being prepared while the task it replaces is still desired."""
        replaced = self.tasks.get(replaced_id(task))
        cannot_run = (
            task.desired_state == READY
            or self.is_lost(task.node_id)
            or not keeps_tasks(self.nodes[task.node_id])
        )
        return replaced is not None and is_desired(replaced) and cannot_run

    def is_lost(self, node_id: str) -> bool:
        """Nobody can say what runs there."""
        node = self.nodes.get(node_id)
        return node is None or node.status.state == _NODE_DOWN


def replaced_id(task: api.Task) -> str:
    return task.annotations.labels.get(labels.REPLACES, "")


def is_desired(task: api.Task) -> bool:
    return task.desired_state <= COMPLETE


def may_run(task: api.Task) -> bool:
    """It was let go, has a node, and has not ended as far as is known."""
    return ASSIGNED <= task.status.state <= RUNNING and task.desired_state != READY


def takes_tasks(node: api.Node) -> bool:
    return node.status.state == _NODE_READY and node.spec.availability == _ACTIVE


def keeps_tasks(node: api.Node) -> bool:
    return node.status.state != _NODE_DOWN and node.spec.availability != _DRAIN


def meets_constraints(node: api.Node, expressions: Iterable[str]) -> bool:
    """The constraints, of which the simulation only knows those on labels."""
    node_labels = node.spec.annotations.labels
    for expression in expressions:
        differs = "!=" in expression
        key, _, wanted = expression.partition("!=" if differs else "==")
        value = node_labels.get(key.removeprefix("node.labels."), "")
        if (value == wanted) == differs:
            return False
    return True


def host_ports(task: api.Task) -> set[tuple[int, int]]:
    ports = task.endpoint.ports
    return {(port.protocol, port.published_port) for port in ports if port.publish_mode == _HOST}


def insufficient_resource(node: api.Node, others: Iterable[api.Task], task: api.Task) -> str:
    """Which resource the node has not enough of for all of these; "" where all fit."""
    offered = node.description.resources
    everyone = [*others, task]
    asked = [one.spec.resources.reservations for one in everyone]
    if sum(one.nano_cpus for one in asked) > offered.nano_cpus:
        return "CPUs"
    if sum(one.memory_bytes for one in asked) > offered.memory_bytes:
        return "memory"
    return _lacks_generic(offered.generic, [requested_generic(one) for one in everyone])


def requested_generic(task: api.Task) -> dict[str, int]:
    found: dict[str, int] = defaultdict(int)
    for one in task.spec.resources.reservations.generic:
        found[one.discrete_resource_spec.kind] += one.discrete_resource_spec.value
    return found


def assigned_names(task: api.Task) -> list[tuple[str, str]]:
    """The named resources that it got."""
    given = task.assigned_generic_resources
    named = [one.named_resource_spec for one in given if one.HasField("named_resource_spec")]
    return [(one.kind, one.value) for one in named]


def _lacks_generic(offered: Iterable[api.GenericResource], asked: list[dict[str, int]]) -> str:
    if not any(asked):
        return ""
    room: dict[str, int] = defaultdict(int)
    for one in offered:
        if one.HasField("discrete_resource_spec"):
            room[one.discrete_resource_spec.kind] += one.discrete_resource_spec.value
        else:
            room[one.named_resource_spec.kind] += 1
    for wants in asked:
        for kind, count in wants.items():
            room[kind] -= count
            if room[kind] < 0:
                return kind
    return ""
