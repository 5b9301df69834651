"""Decide which tasks receive traffic. The mesh, the virtual IPs and DNS all use the result.

A node takes other nodes' tasks from the managers' records and its own from their statuses. It
therefore reacts to a local change immediately, with or without a manager.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.api.conditions import StopReason
from swarmd.api.protos.discovery_pb2 import FoundNetwork, FoundNode, FoundService, FoundTask
from swarmd.rules.networking import endpoints
from swarmd.rules.networking.private_networks import is_private, shares_host_network

LocalTask = tuple[api.Task, api.TaskStatus]
"""A task as it was assigned, and its newest status."""
TaskPort = tuple[str, int]
"""A task ID and a port number."""


@dataclass(frozen=True)
class Records:
    """Service discovery records by ID. Neither the mappings nor the messages may be modified."""

    is_known: bool = False
    """False if the cluster's records are missing, which does not mean that there are none."""
    networks: Mapping[str, FoundNetwork] = field(default_factory=dict)
    nodes: Mapping[str, FoundNode] = field(default_factory=dict)
    services: Mapping[str, FoundService] = field(default_factory=dict)
    tasks: Mapping[str, FoundTask] = field(default_factory=dict)


@dataclass(frozen=True)
class RoutingView(Records):
    """The records as corrected by one node. Tasks that are not `starting` receive traffic."""

    node_id: str = ""
    withdrawn: frozenset[str] = frozenset()
    """The local tasks that are stopping or gone, although the managers still list them."""
    processes: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """The addresses of each live local process on the host's network, by task and network ID."""
    private: frozenset[str] = frozenset()
    """The local host processes that have a private network."""
    unready: frozenset[TaskPort] = frozenset()
    """The published TCP ports that local tasks have not opened yet."""
    dynamic_ports: Mapping[tuple[str, int], int] = field(default_factory=dict)
    """The port that a local host process listens on, by its address and target port."""

    def service_tasks(self, service_id: str) -> Sequence[FoundTask]:
        """Return the tasks of a service that receive traffic, ordered by slot."""
        return [task for task in self._by_service.get(service_id, ()) if not task.starting]

    def unhealthy_tasks(self, service_id: str) -> Sequence[FoundTask]:
        return [task for task in self._by_service.get(service_id, ()) if task.unhealthy]

    @cached_property
    def _by_service(self) -> Mapping[str, Sequence[FoundTask]]:
        index = defaultdict(list)
        for task in sorted(self.tasks.values(), key=lambda task: (task.slot, task.id)):
            index[task.service_id].append(task)
        return index


def compute(
    records: Records,
    node: api.Node,
    local_tasks: Iterable[LocalTask],
    withdrawn: Collection[str] = (),
) -> RoutingView:
    """Return a node's view. `withdrawn` is that of its previous view."""
    local = [(task, status) for task, status in local_tasks if task.networks]
    listed = {key: record for key, record in records.tasks.items() if key not in withdrawn}
    outgoing = []
    for task, status in local:
        previous = listed.pop(task.id, None)
        if _is_stopped_by_manager(task, status):
            outgoing += [previous] if previous and not previous.starting else []
        elif _is_active(task, status) and (record := _describe(task, status, node, previous)):
            listed[task.id] = record
    # The order to stop can arrive before the record of a start-first replacement on another node.
    served = endpoints.healthy_services(listed.values()) if outgoing else ()
    listed |= {record.id: record for record in outgoing if record.service_id not in served}
    listed |= {record.id: record for record in endpoints.route_unhealthy(listed.values())}
    used = {key for task, _ in local if task.id in listed for key in listed[task.id].addresses}
    return RoutingView(
        is_known=records.is_known,
        networks=records.networks,
        nodes=_attach(records.nodes, node, used),
        services=records.services,
        tasks=listed,
        node_id=node.id,
        withdrawn=frozenset(records.tasks.keys() - listed.keys()),
        processes={
            task.id: endpoints.addresses(task.networks)
            for task, status in local
            if shares_host_network(task) and status.state <= api.TaskState.RUNNING
        },
        private=frozenset(task.id for task, _ in local if is_private(task)),
    )


def _is_stopped_by_manager(task: api.Task, status: api.TaskStatus) -> bool:
    return (
        status.state == api.TaskState.RUNNING
        and not tasks.is_wanted_job(task)
        and conditions.stop_reason(status) in (None, StopReason.REQUESTED)
    )


def _is_active(task: api.Task, status: api.TaskStatus) -> bool:
    if status.state > api.TaskState.RUNNING or conditions.stop_reason(status):
        return False
    if task.desired_state < api.TaskState.RUNNING:  # unless the node starts it without a manager
        return status.state >= api.TaskState.STARTING
    return tasks.is_wanted_job(task)


def _describe(
    task: api.Task, status: api.TaskStatus, node: api.Node, previous: FoundTask | None
) -> FoundTask | None:
    """Return a local task's record. Only a manager has all values for a hostname template."""
    record = endpoints.of_task(task, None if previous else node, status)
    if record and previous:
        record.names[:] = list(dict.fromkeys([*previous.names, *record.names]))
    return record


def _attach(
    nodes: Mapping[str, FoundNode], node: api.Node, used: Collection[str]
) -> Mapping[str, FoundNode]:
    """Add the node to the networks of its tasks. The managers detach it during a shutdown."""
    own = {key: ip for key, ip in endpoints.addresses(node.attachments).items() if key in used}
    if not own:
        return nodes
    record = FoundNode()
    record.CopyFrom(nodes.get(node.id, FoundNode(id=node.id)))
    record.addresses.update(own)
    return {**nodes, node.id: record}
