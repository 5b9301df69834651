"""The Explain gRPC service, which reports why a task is pending or a node gets no tasks.

Each request builds its own model of the cluster, so it works on any manager, not just the leader.
This is slow in a large cluster and runs in a thread, which is safe because stored objects are
immutable.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Self

from swarmd import api
from swarmd.api import nodes
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.explain_pb2 import (
    ExplainNodeRequest,
    ExplainNodeResponse,
    ExplainServiceRequest,
    ExplainServiceResponse,
    ExplainTaskRequest,
    ExplainTaskResponse,
    Placement,
)
from swarmd.api.protos.explain_pb2_grpc import ExplainServicer
from swarmd.api.task_labels import TaskLabel
from swarmd.api.tasks import impairment
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.rules.networking import network_addresses
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, Store, by
from workers.manager.common.ipam.address_pool import count_used
from workers.manager.common.placement import affinity, colocation
from workers.manager.scheduler import verdicts
from workers.manager.scheduler.node_info import GroupKey, NodeInfo, group_key, is_desired
from workers.manager.scheduler.node_set import NodeSet
from workers.manager.scheduler.verdicts import Query

DEFAULT_NODES: Final = 100
MAX_NODES: Final = 1_000
MAX_GROUPS: Final = 10
MAX_SHARES: Final = 100
_PENDING: Final = api.TaskState.PENDING


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Store contents that are captured on the event loop and read in a thread."""

    nodes: Sequence[api.Node]
    tasks: Sequence[api.Task]
    services: Sequence[api.Service]
    volumes: Sequence[api.Volume]
    pins: Mapping[str, str]  # node IDs, by affinity.pin_id
    full_networks: frozenset[str]
    data: Mapping[str, affinity.Affinity]  # of the pending tasks with data or a group, by ID

    @classmethod
    def capture(cls, tx: ReadTx) -> Self:
        pins = {
            pin.id: pin.node_id
            for pin in tx.pins.find()
            if affinity.has_pins(tx.services.get(pin.service_id))
        }
        full_networks = frozenset(
            network.id
            for network in tx.networks.find()
            if 0 < network_addresses.size(network) <= count_used(tx, network.id)
        )
        groups = colocation.Groups(tx)
        return cls(
            tx.nodes.find(),
            tx.tasks.find(),
            tx.services.find(),
            tx.volumes.find(),
            pins,
            full_networks,
            {
                task.id: _required_affinity(groups, task)
                for task in tx.tasks.find()
                if _is_pending(task) and (replica_data.used_by(task) or groups.of(task.service_id))
            },
        )

    def build_node_set(self, exclude: str = "") -> NodeSet:
        return verdicts.build_node_set(
            self.nodes, self.tasks, self.volumes, exclude, self.full_networks
        )

    def service_name(self, service_id: str) -> str:
        names = (
            service.spec.annotations.name for service in self.services if service.id == service_id
        )
        return next(names, service_id or "no service")


class ExplainApi(ExplainServicer):
    """Handlers that explain placement from the current contents of the store."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def ExplainTask(self, request: ExplainTaskRequest, context: Any) -> ExplainTaskResponse:
        tx = self._store.view()
        task = _get_required(tx.tasks, "task", request.task_id)
        placement = await asyncio.to_thread(
            explain_task, Snapshot.capture(tx), task, _node_limit(request.max_nodes)
        )
        return ExplainTaskResponse(placement=placement, waits=_is_pending(task))

    async def ExplainService(
        self, request: ExplainServiceRequest, context: Any
    ) -> ExplainServiceResponse:
        tx = self._store.view()
        _get_required(tx.services, "service", request.service_id)
        service_tasks = tx.tasks.find(by.service(request.service_id))
        limit = _node_limit(request.max_nodes)
        return await asyncio.to_thread(explain_service, Snapshot.capture(tx), service_tasks, limit)

    async def ExplainNode(self, request: ExplainNodeRequest, context: Any) -> ExplainNodeResponse:
        tx = self._store.view()
        node = _get_required(tx.nodes, "node", request.node_id)
        return await asyncio.to_thread(explain_node, Snapshot.capture(tx), node)


def explain_task(snapshot: Snapshot, task: api.Task, limit: int) -> Placement:
    """Evaluate a task against every node, or only against its own node if it has one."""
    return _explain_group(snapshot, snapshot.build_node_set(exclude=task.id), [task], limit)


def explain_service(
    snapshot: Snapshot, service_tasks: Sequence[api.Task], limit: int
) -> ExplainServiceResponse:
    """Return a service's task counts and the verdicts for each group of pending tasks."""
    by_id = {node.id: node for node in snapshot.nodes}
    counts = Counter(
        (task.status.state, task.desired_state, impairment(task, by_id.get(task.node_id)) or "")
        for task in service_tasks
    )
    response = ExplainServiceResponse()
    for (state, desired_state, name), count in sorted(counts.items()):
        response.counts.add(state=state, desired_state=desired_state, count=count, impairment=name)
    node_set = snapshot.build_node_set()
    for group in _pending_groups(service_tasks):
        response.waiting.append(_explain_group(snapshot, node_set, group, limit))
    return response


def explain_node(snapshot: Snapshot, node: api.Node) -> ExplainNodeResponse:
    """Return a node's resources, their use by service, and the pending tasks that it rejects."""
    node_set = snapshot.build_node_set()
    info = node_set.get(node.id)
    assert info is not None, "the snapshot contains every node"
    total = node.description.resources
    return ExplainNodeResponse(
        closed=nodes.why_unavailable(node),
        nano_cpus=total.nano_cpus,
        free_nano_cpus=info.free_cpus,
        memory_bytes=total.memory_bytes,
        free_memory_bytes=info.free_memory,
        tasks=len(info.tasks),
        shares=_shares(snapshot, info),
        host_ports=[verdicts.port_name(port) for port in sorted(info.ports)],
        waiting=[
            placement
            for group in _pending_groups(
                task for task in snapshot.tasks if task.node_id in ("", node.id)
            )
            if not (
                placement := _explain_candidates(snapshot, node_set, group, [info], 1)
            ).fitting_count
        ],
    )


def _explain_group(
    snapshot: Snapshot, node_set: NodeSet, group: Sequence[api.Task], limit: int
) -> Placement:
    candidates = list(node_set)
    if group[0].node_id:  # a global task can only run on its own node
        node_ids = dict.fromkeys(task.node_id for task in group)
        candidates = list(filter(None, map(node_set.get, node_ids)))
    return _explain_candidates(snapshot, node_set, group, candidates, limit)


def _explain_candidates(
    snapshot: Snapshot,
    node_set: NodeSet,
    group: Sequence[api.Task],
    candidates: Sequence[NodeInfo],
    limit: int,
) -> Placement:
    is_held = _pin_message(group[0]) and not group[0].node_id
    awaited = TaskLabel.PREVIOUS_NODE.read(group[0]) if is_held else ""
    pinned_to = snapshot.pins.get(affinity.pin_id(group[0]), awaited)
    data = snapshot.data.get(group[0].id, affinity.NONE)
    pinned_to = data.node_id if data.pinned else pinned_to
    query = Query(
        group[0],
        node_set.demand(group[0]),
        node_set,
        snapshot.service_name,
        pinned_to,
        data.obstacle,
    )
    placement = verdicts.explain_placement(query, candidates, limit)
    placement.alike = len(group)
    return placement


def _pending_groups(all_tasks: Iterable[api.Task]) -> list[list[api.Task]]:
    """Return the groups of pending tasks, largest first."""
    groups: defaultdict[tuple[GroupKey, str], list[api.Task]] = defaultdict(list)
    for task in filter(_is_pending, all_tasks):
        groups[group_key(task), _pin_message(task)].append(task)
    return sorted(groups.values(), key=len, reverse=True)[:MAX_GROUPS]


def _shares(snapshot: Snapshot, info: NodeInfo) -> list[ExplainNodeResponse.Share]:
    shares: dict[str, ExplainNodeResponse.Share] = {}
    for reservation in info.tasks.values():
        service_id = reservation.demand.group.service_id
        share = shares.setdefault(service_id, ExplainNodeResponse.Share(service_id=service_id))
        share.tasks += 1
        share.nano_cpus += reservation.demand.nano_cpus
        share.memory_bytes += reservation.demand.memory_bytes
    for share in shares.values():
        share.service_name = snapshot.service_name(share.service_id)
    ordered = sorted(shares.values(), key=lambda share: (-share.tasks, share.service_name))
    return ordered[:MAX_SHARES]


def _required_affinity(groups: colocation.Groups, task: api.Task) -> affinity.Affinity:
    if task.node_id and TaskCondition.DATA_WAIT.holds(task.status):
        return affinity.Affinity(task.node_id, pinned=True, obstacle=task.status.err)
    return groups.resolve(task)


def _is_pending(task: api.Task) -> bool:
    return (task.status.state == _PENDING or bool(_pin_message(task))) and is_desired(task)


def _pin_message(task: api.Task) -> str:
    return task.status.err if TaskCondition.PINNED.holds(task.status) else ""


def _node_limit(requested: int) -> int:
    return min(requested or DEFAULT_NODES, MAX_NODES)


def _get_required(table: Any, kind: str, object_id: str) -> Any:
    if not object_id:
        raise InvalidArgumentError(f"{kind}_id is required")
    obj = table.get(object_id)
    if obj is None:
        raise NotFoundError(kind, object_id)
    return obj
