"""The checker's model of the cluster.

It is built from store events only, independently of the components under test.
"""

import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.nodes import former_hostnames
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import defaults
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.networking import network_addresses
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.rules.settings.options import Scope

SlotKey = tuple[str, int, str]  # service ID, slot number, and node ID for a global service
Release = tuple[str, bytes, str]  # service ID, task spec and options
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


def addresses(obj: Any) -> tuple[str, ...]:
    """Return the network addresses that an object owns. None owns no addresses."""
    return tuple(filter(network_addresses.is_own, network_addresses.of(obj)))


@dataclass(slots=True)
class ClusterModel:
    """The committed objects, with tasks indexed by slot and by node."""

    nodes: dict[str, api.Node] = field(default_factory=dict)
    services: dict[str, api.Service] = field(default_factory=dict)
    tasks: dict[str, api.Task] = field(default_factory=dict)
    breakers: dict[str, Breaker] = field(default_factory=dict)
    networks: dict[str, api.Network] = field(default_factory=dict)
    pins: dict[str, Pin] = field(default_factory=dict)
    data: dict[str, ReplicaData] = field(default_factory=dict)
    doubtful_data: set[str] = field(default_factory=set)
    """The replicas that may have to wait for the operator, after a loss."""
    slots: dict[SlotKey, dict[str, None]] = field(default_factory=lambda: defaultdict(dict))
    on_node: dict[str, dict[str, None]] = field(default_factory=lambda: defaultdict(dict))
    per_node: set[str] = field(default_factory=set)
    """The IDs of global services and jobs, including removed ones."""
    overlapping: set[str] = field(default_factory=set)
    """The IDs of tasks that were created under start-first order, or beside such a task."""
    reaped: dict[SlotKey, list[api.Task]] = field(default_factory=lambda: defaultdict(list))
    """The tasks that were deleted from each slot since it last got a new one."""
    resized_runs: set[tuple[str, int]] = field(default_factory=set)
    """The job runs during which the number of completions or the concurrency changed."""
    cleared: set[tuple[str, Release]] = field(default_factory=set)
    """Each dependency with the releases that it has let start, or that a rollback has restored."""
    releases: dict[str, list[Release]] = field(default_factory=lambda: defaultdict(list))
    """The releases of each service in order. A rollback adds an earlier one again."""
    worked: dict[str, int] = field(default_factory=dict)
    """The position in `releases` of the last one whose processes have worked."""
    needs: dict[Release, dict[str, dependencies.Condition]] = field(default_factory=dict)
    """The dependencies that each release has had for as long as it was current."""
    max_parallelism: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    """The highest update or rollback parallelism that each service has had."""
    created_at: dict[str, float] = field(default_factory=dict)
    state_since: dict[str, float] = field(default_factory=dict)
    """When each task entered its state, in simulated time, which no clock fault changes."""
    holders: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    """The holder of each network address, by ID."""

    def update_addresses(self, old: Any, new: Any) -> None:
        """Update the address holders. A virtual IP belongs to its service, not to the tasks."""
        for key in addresses(old):
            self.holders[key].discard(old.id)
        for key in addresses(new):
            self.holders[key].add(new.id)

    def free_addresses(self, network_id: str) -> int:
        """Count the free addresses of a network."""
        network = self.networks.get(network_id)
        held = [key for key, ids in self.holders.items() if ids]
        # A service's former virtual address stays reserved while its old tasks run.
        held += [key for task in self.tasks.values() for key in network_addresses.of_task(task)]
        used = {part for part in map(network_addresses.parts, held) if part[0] == network_id}
        return network_addresses.size(network) - len(used) if network else 0

    def find_service(self, name: str) -> tuple[api.Service | None, list[api.Task]]:
        """Return the service with the given name, and its tasks."""
        matches = [
            service for service in self.services.values() if service.spec.annotations.name == name
        ]
        service_tasks = [
            task for task in self.tasks.values() if matches and task.service_id == matches[0].id
        ]
        return next(iter(matches), None), service_tasks

    def is_met(self, name: str, condition: dependencies.Condition) -> bool:
        other, other_tasks = self.find_service(name)
        is_restored = other is not None and runs.is_restored(other)
        return is_restored or dependencies.is_met(condition, other, other_tasks)

    def note_cleared(self) -> None:
        """Record the dependencies that are met now. Call this before a change can undo that."""
        for service in self.services.values():
            for name, condition in dependencies.read(service.spec).items():
                if self.is_met(name, condition):
                    self.cleared.add((name, self.releases[service.id][-1]))

    def put_service(self, service: api.Service) -> None:
        self.note_cleared()
        old, spec = self.services.get(service.id, service), service.spec
        self.services[service.id] = service
        release = release_of(
            api.Task(service_id=service.id, spec=spec.task, service_annotations=spec.annotations)
        )
        if self.releases[service.id][-1:] != [release]:
            self.releases[service.id].append(release)
        needs = dependencies.read(spec)
        self.needs[release] = {
            name: needs[name] for name in self.needs.get(release, needs) if name in needs
        }
        if service.update_status.state == api.UpdateStatus.ROLLBACK_STARTED:
            self.cleared.update((name, release) for name in needs)
        if old.spec.replicated_job != spec.replicated_job:
            self.resized_runs.add((service.id, service.job_status.job_iteration.index))
        if spec.WhichOneof("mode") in ("global", "global_job"):
            self.per_node.add(service.id)
        full = defaults.interpolate(spec)
        limits = (config.parallelism or math.inf for config in (full.update, full.rollback))
        self.max_parallelism[service.id] = max(self.max_parallelism[service.id], *limits)

    def put_task(self, task: api.Task, now: float) -> None:
        old = self.tasks.get(task.id)
        self.tasks[task.id] = task
        if old is None:
            self._record_creation(task)
        if old is None or old.node_id != task.node_id:
            self.slots[self.slot_key(task)][task.id] = None
            if task.node_id:
                self.on_node[task.node_id][task.id] = None
        if old is None or old.status.state != task.status.state:
            self.state_since[task.id] = now
        self.created_at.setdefault(task.id, now)

    def _record_creation(self, task: api.Task) -> None:
        self.reaped.pop(self.slot_key(task), None)
        service = self.services.get(task.service_id, api.Service())
        starts_first = _START_FIRST in (service.spec.update.order, service.spec.rollback.order)
        if starts_first or self.may_overlap(filter(is_desired, self.slot_peers(task))):
            self.overlapping.add(task.id)

    def may_overlap(self, slot: Iterable[api.Task]) -> bool:
        """Return whether start-first order allows two of a slot's tasks to run."""
        return any(task.id in self.overlapping for task in slot)

    def drop_task(self, task: api.Task) -> None:
        self.reaped[self.slot_key(task)].append(task)
        self.tasks.pop(task.id, None)
        self.slots[self.slot_key(task)].pop(task.id, None)
        self.on_node[task.node_id].pop(task.id, None)
        self.state_since.pop(task.id, None)
        self.created_at.pop(task.id, None)

    def slot_key(self, task: api.Task) -> SlotKey:
        node_id = task.node_id if task.service_id in self.per_node else ""
        return task.service_id, task.slot, node_id

    def slot(self, key: SlotKey) -> list[api.Task]:
        return [self.tasks[task_id] for task_id in self.slots.get(key, ())]

    def slot_peers(self, task: api.Task) -> list[api.Task]:
        """Return the other tasks of the same slot and job run. Failure hooks count separately."""
        slot = self.slot(self.slot_key(task))
        iteration = task.job_iteration.index
        same_run = (other for other in slot if other.job_iteration.index == iteration)
        return [
            other
            for other in same_run
            if other is not task and tasks.is_failure_hook(other) == tasks.is_failure_hook(task)
        ]

    def tasks_on(self, node_id: str) -> list[api.Task]:
        """Return the tasks that hold resources on a node."""
        node_tasks = (self.tasks[task_id] for task_id in self.on_node.get(node_id, ()))
        return [task for task in node_tasks if ASSIGNED <= task.status.state <= RUNNING]

    def competitors(self, node_id: str, task: api.Task) -> list[api.Task]:
        """Return the tasks with which this one would have to share the node's resources."""
        excluded = (task.id, replaced_id(task))
        return [other for other in self.tasks_on(node_id) if other.id not in excluded]

    def pinned_node(self, task: api.Task) -> str:
        """Return the ID of the only node that may run the task's replica, or ""."""
        service = self.services.get(task.service_id)
        if service is None or service.id in self.per_node:
            return ""
        if (record := self.data.get(replica_data.used_by(task))) and record.home.node_id:
            others = [
                t
                for t in self.tasks_on(record.home.node_id)
                if replica_data.used_by(t) == record.id
            ]
            node = self.nodes.get(record.home.node_id)
            if others or not (
                record.home.tentative and node and node.status.state == node.status.READY
            ):
                return record.home.node_id
        if not options.of_service(service.spec).pin or options.of_task(task).data_name:
            return ""
        pin = self.pins.get(f"{service.id}-{task.slot}")
        return pin.node_id if pin else TaskLabel.PREVIOUS_NODE.read(task)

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
        """Return whether the node is down or removed, so the state of its tasks is unknown."""
        node = self.nodes.get(node_id)
        return node is None or node.status.state == _NODE_DOWN


def release_of(task: api.Task) -> Release:
    """Identify what a task runs. Restarts and placement rules do not make another release."""
    spec = api.TaskSpec()
    spec.CopyFrom(task.spec)
    spec.force_update = 0
    spec.ClearField("placement")
    settings = fixed_options(task.service_annotations, Scope.PROCESS)
    data = spec.SerializeToString(deterministic=True)
    return task.service_id, data, settings


def fixed_options(annotations: api.Annotations, *scopes: Scope) -> str:
    """Return the labels of the options in `scopes` that the option table says replace tasks."""
    return " ".join(
        f"{label}={text}"
        for label, text in sorted(annotations.labels.items())
        if (option := options.BY_LABEL.get(label))
        and option.replaces_tasks
        and option.scope in scopes
    )


def replaced_id(task: api.Task) -> str:
    return TaskLabel.REPLACES.read(task)


def is_desired(task: api.Task) -> bool:
    return task.desired_state <= COMPLETE


def may_run(task: api.Task) -> bool:
    """Return whether the task is assigned, allowed to start and not known to have exited."""
    return ASSIGNED <= task.status.state <= RUNNING and task.desired_state != READY


def takes_tasks(node: api.Node) -> bool:
    return node.status.state == _NODE_READY and node.spec.availability == _ACTIVE


def keeps_tasks(node: api.Node) -> bool:
    return node.status.state != _NODE_DOWN and node.spec.availability != _DRAIN


def meets_constraints(node: api.Node, expressions: Iterable[str]) -> bool:
    """Evaluate label and hostname constraints, the only kinds that simulations use."""
    node_labels = node.spec.annotations.labels
    for expression in expressions:
        differs = "!=" in expression
        key, _, expected = expression.replace(" ", "").partition("!=" if differs else "==")
        value = node_labels.get(key.removeprefix("node.labels."), "")
        hostnames = (node.description.hostname, *former_hostnames(node))
        if (expected in hostnames if key == "node.hostname" else value == expected) == differs:
            return False
    return True


def host_ports(task: api.Task) -> set[tuple[int, int]]:
    ports = task.endpoint.ports
    return {(port.protocol, port.published_port) for port in ports if port.publish_mode == _HOST}


def insufficient_resource(node: api.Node, others: Iterable[api.Task], task: api.Task) -> str:
    """Return a resource that the node lacks for these tasks combined, or "" if they fit."""
    total = node.description.resources
    all_tasks = [*others, task]
    requests = [other.spec.resources.reservations for other in all_tasks]
    # A prepared replacement may overcommit a node, which still takes tasks that reserve nothing.
    own = task.spec.resources.reservations
    if own.nano_cpus and sum(request.nano_cpus for request in requests) > total.nano_cpus:
        return "CPUs"
    if own.memory_bytes and sum(request.memory_bytes for request in requests) > total.memory_bytes:
        return "memory"
    return _insufficient_generic(total.generic, [requested_generic(other) for other in all_tasks])


def requested_generic(task: api.Task) -> dict[str, int]:
    counts: dict[str, int] = defaultdict(int)
    for resource in task.spec.resources.reservations.generic:
        counts[resource.discrete_resource_spec.kind] += resource.discrete_resource_spec.value
    return counts


def assigned_names(task: api.Task) -> list[tuple[str, str]]:
    """Return the named generic resources assigned to a task."""
    assigned = task.assigned_generic_resources
    named = [
        resource.named_resource_spec
        for resource in assigned
        if resource.HasField("named_resource_spec")
    ]
    return [(resource.kind, resource.value) for resource in named]


def _insufficient_generic(
    total: Iterable[api.GenericResource], requests: list[dict[str, int]]
) -> str:
    if not any(requests):
        return ""
    available: dict[str, int] = defaultdict(int)
    for resource in total:
        if resource.HasField("discrete_resource_spec"):
            available[resource.discrete_resource_spec.kind] += resource.discrete_resource_spec.value
        else:
            available[resource.named_resource_spec.kind] += 1
    for request in requests:
        for kind, count in request.items():
            available[kind] -= count
            if available[kind] < 0:
                return kind
    return ""
