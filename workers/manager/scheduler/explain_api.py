"""The Explain service: why a task has no node, or a node no tasks.

The picture that it asks is made for the call, in a thread: what is stored never changes, and with
many tasks it would hold up the loop. So it answers whether or not this manager leads.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Self

from swarmd import api
from swarmd.api import nodes, tasks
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
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.store import ReadTx, Store, by
from workers.manager.placement import affinity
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
    """What the store holds at one moment; made in its loop, read in a thread."""

    nodes: Sequence[api.Node]
    tasks: Sequence[api.Task]
    services: Sequence[api.Service]
    volumes: Sequence[api.Volume]
    pins: Mapping[str, str]  # node IDs, by affinity.pin_id

    @classmethod
    def capture(cls, tx: ReadTx) -> Self:
        pins = {pin.id: pin.node_id for pin in tx.pins.find()}
        return cls(tx.nodes.find(), tx.tasks.find(), tx.services.find(), tx.volumes.find(), pins)

    def build_node_set(self, besides: str = "") -> NodeSet:
        return verdicts.build_node_set(self.nodes, self.tasks, self.volumes, besides)

    def service_name(self, service_id: str) -> str:
        names = (one.spec.annotations.name for one in self.services if one.id == service_id)
        return next(names, service_id or "no service")


class ExplainApi(ExplainServicer):
    """Answers from the store."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def ExplainTask(self, request: ExplainTaskRequest, context: Any) -> ExplainTaskResponse:
        tx = self._store.view()
        task = _required(tx.tasks, "task", request.task_id)
        found = await asyncio.to_thread(
            explain_task, Snapshot.capture(tx), task, _most(request.max_nodes)
        )
        return ExplainTaskResponse(placement=found, waits=_waits(task))

    async def ExplainService(
        self, request: ExplainServiceRequest, context: Any
    ) -> ExplainServiceResponse:
        tx = self._store.view()
        _required(tx.services, "service", request.service_id)
        mine = tx.tasks.find(by.service(request.service_id))
        most = _most(request.max_nodes)
        return await asyncio.to_thread(explain_service, Snapshot.capture(tx), mine, most)

    async def ExplainNode(self, request: ExplainNodeRequest, context: Any) -> ExplainNodeResponse:
        tx = self._store.view()
        node = _required(tx.nodes, "node", request.node_id)
        return await asyncio.to_thread(explain_node, Snapshot.capture(tx), node)


def explain_task(view: Snapshot, task: api.Task, most: int) -> Placement:
    """The verdicts on all nodes; on its own alone, where it came with one."""
    return _placement(view, view.build_node_set(besides=task.id), [task], most)


def explain_service(view: Snapshot, mine: Sequence[api.Task], most: int) -> ExplainServiceResponse:
    """The service's task counts, and the verdicts for each kind of waiting task."""
    counts = Counter((task.status.state, task.desired_state) for task in mine)
    reply = ExplainServiceResponse()
    for (state, desired_state), count in sorted(counts.items()):
        reply.counts.add(state=state, desired_state=desired_state, count=count)
    picture = view.build_node_set()
    for group in _kinds(mine):
        reply.waiting.append(_placement(view, picture, group, most))
    return reply


def explain_node(view: Snapshot, node: api.Node) -> ExplainNodeResponse:
    """The node's resources, the tasks that hold them, and waiting tasks it could not take."""
    picture = view.build_node_set()
    info = picture.get(node.id)
    assert info is not None, "the view has every node"
    offered = node.description.resources
    return ExplainNodeResponse(
        closed=nodes.why_unavailable(node),
        nano_cpus=offered.nano_cpus,
        free_nano_cpus=info.free_cpus,
        memory_bytes=offered.memory_bytes,
        free_memory_bytes=info.free_memory,
        tasks=len(info.tasks),
        shares=_shares(view, info),
        host_ports=[verdicts.port_name(port) for port in sorted(info.ports)],
        waiting=[
            found
            for group in _kinds(one for one in view.tasks if one.node_id in ("", node.id))
            if not (found := _on(view, picture, group, [info], 1)).fitting_count
        ],
    )


def _placement(view: Snapshot, picture: NodeSet, group: Sequence[api.Task], most: int) -> Placement:
    candidates = list(picture)
    if group[0].node_id:  # a task of a global service has nowhere else to go
        node_ids = dict.fromkeys(task.node_id for task in group)
        candidates = list(filter(None, map(picture.get, node_ids)))
    return _on(view, picture, group, candidates, most)


def _on(
    view: Snapshot,
    picture: NodeSet,
    group: Sequence[api.Task],
    candidates: Sequence[NodeInfo],
    most: int,
) -> Placement:
    pinned_to = view.pins.get(affinity.pin_id(group[0]), "")
    question = Query(group[0], picture.demand(group[0]), picture, view.service_name, pinned_to)
    found = verdicts.explain_placement(question, candidates, most)
    found.alike = len(group)
    return found


def _kinds(found: Iterable[api.Task]) -> list[list[api.Task]]:
    """The waiting tasks, grouped by kind, the largest groups first."""
    groups: defaultdict[tuple[GroupKey, str], list[api.Task]] = defaultdict(list)
    for task in filter(_waits, found):
        groups[group_key(task), _pin_message(task)].append(task)
    return sorted(groups.values(), key=len, reverse=True)[:MAX_GROUPS]


def _shares(view: Snapshot, info: NodeInfo) -> list[ExplainNodeResponse.Share]:
    found: dict[str, ExplainNodeResponse.Share] = {}
    for held in info.tasks.values():
        service_id = held.demand.group.service_id
        share = found.setdefault(service_id, ExplainNodeResponse.Share(service_id=service_id))
        share.tasks += 1
        share.nano_cpus += held.demand.nano_cpus
        share.memory_bytes += held.demand.memory_bytes
    for share in found.values():
        share.service_name = view.service_name(share.service_id)
    ordered = sorted(found.values(), key=lambda share: (-share.tasks, share.service_name))
    return ordered[:MAX_SHARES]


def _waits(task: api.Task) -> bool:
    return (task.status.state == _PENDING or bool(_pin_message(task))) and is_desired(task)


def _pin_message(task: api.Task) -> str:
    return task.status.err if task.status.err.startswith(tasks.PINNED_TO) else ""


def _most(asked: int) -> int:
    return min(asked or DEFAULT_NODES, MAX_NODES)


def _required(table: Any, kind: str, object_id: str) -> Any:
    if not object_id:
        raise InvalidArgumentError(f"{kind}_id must be given")
    found = table.get(object_id)
    if found is None:
        raise NotFoundError(kind, object_id)
    return found
