"""Selection of the fewest moves that spread a service evenly.

Nodes form a tree by the service's placement preferences, as in the scheduler. A task moves only if,
at the level at which its node and the destination part, its branch has at least two tasks more.
Each move thus makes that level more even and leaves the levels above it unchanged, so rebalancing
ends and never undoes its own work.
"""

import copy
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, Self

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.protos.maintenance_pb2 import RebalanceResponse, TaskChange
from swarmd.common.concurrency import iter_cooperatively
from swarmd.rules import defaults
from swarmd.rules.lifecycle import moves
from swarmd.rules.scheduling.engines import engine_of
from swarmd.store import ReadTx, Store, WriteTx
from workers.manager.common.placement import affinity, colocation, constraints, local_data
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.features.maintenance import separations
from workers.manager.orchestrators import move_plan
from workers.manager.orchestrators.moves import request
from workers.manager.scheduler.explain_api import Snapshot
from workers.manager.scheduler.filters import filters_for
from workers.manager.scheduler.node_info import NodeInfo
from workers.manager.scheduler.node_set import NodeSet
from workers.manager.scheduler.placement import place_on_node

MAX_MOVES: Final = 1_000
"""The limit per service and request."""
LIMIT_REACHED: Final = f"only the first {MAX_MOVES} moves are planned"
_Branch = tuple[str, ...]


def why_fixed(service: api.Service, groups: colocation.Groups) -> str:
    """Return why the service's tasks are never rebalanced, or ""."""
    if not services.is_replicated(service):
        return "it is not a replicated service"
    if affinity.has_pins(service) or tasks.node_constraint(service.spec.task):
        return "its replicas are pinned"
    if local_data.is_used_by(service.spec):
        return "its replicas stay with their local data"
    if defaults.restart_condition(service.spec.task) == api.RestartPolicy.RestartCondition.NONE:
        return "its restart condition is none"
    if group := groups.of(service.id):
        return group.describe(service.id)
    return ""


def why_busy(tx: ReadTx, service: api.Service) -> str:
    """Return why the service cannot be rebalanced now, or ""."""
    slots = move_plan.wanted_slots(tx, service)
    current = [task for slot in slots for task in slot]
    if services.update_in_progress(service) or any(
        task.node_id and is_dirty(service, task, tx.nodes.get(task.node_id)) for task in current
    ):
        return "its update has not finished"
    if move_plan.find_moves(tx, slots) or len(current) > len(slots):
        return "its tasks are already moving"
    if len(slots) > service.spec.replicated.replicas or any(
        not task.node_id and not moves.is_unschedulable(task) for task in current
    ):
        return "its tasks are being scheduled"
    return ""


async def rebalance(
    store: Store, selected: Iterable[api.Service], *, dry_run: bool = False
) -> RebalanceResponse:
    """Plan the moves of the services and, unless this is a dry run, request them."""
    tx, response = store.view(), RebalanceResponse()
    node_set: NodeSet | None = None
    groups = colocation.Groups(store.view())
    for service in sorted(selected, key=lambda service: service.spec.annotations.name):
        name = service.spec.annotations.name
        if reason := why_fixed(service, groups) or why_busy(tx, service):
            response.skipped[name] = reason
            continue
        current = [task for slot in move_plan.wanted_slots(tx, service) for task in slot]
        node_set = node_set or Snapshot.capture(tx).build_node_set()
        planned = islice(plan_moves(node_set, service, current), MAX_MOVES)
        changes = [change async for change in iter_cooperatively(planned, 1)]
        if len(changes) == MAX_MOVES:
            response.skipped[name] = LIMIT_REACHED
        if changes and not dry_run:
            changes = await _request_moves(store, service, changes)
        response.moves.extend(changes)
    separations.explain(store.view(), response.moves)
    return response


async def _request_moves(
    store: Store, service: api.Service, changes: Sequence[TaskChange]
) -> list[TaskChange]:
    results = await store.batch(
        [partial(_request_move, service=service, change=change) for change in changes]
    )
    for result in results:
        if isinstance(result, Exception):
            raise result
    return [change for change, result in zip(changes, results, strict=True) if result]


def _request_move(tx: WriteTx, service: api.Service, change: TaskChange) -> bool:
    """Request a move, unless the service or the task has changed since it was planned."""
    current, task = tx.services.get(service.id), tx.tasks.get(change.task_id)
    if current is None or current.spec != service.spec or task is None:
        return False
    if not tasks.is_wanted(task) or not nodes.can_keep_tasks(tx.nodes.get(task.node_id)):
        return False
    request(tx, task.id, moves.Reason.REBALANCE, change.to_node_id)
    return True


def plan_moves(
    node_set: NodeSet, service: api.Service, current: Sequence[api.Task]
) -> Iterator[TaskChange]:
    """Yield the moves for the service's current tasks, and apply them to `node_set`."""
    movable: defaultdict[str, list[api.Task]] = defaultdict(list)
    for task in sorted(current, key=lambda task: task.slot):
        node = node_set.get(task.node_id)
        if node is not None and node.ready and tasks.is_running(task):
            movable[node.id].append(_with_current_spec(task, service))
    tree = _Tree.build(node_set, service)
    while found := _next_move(node_set, tree, movable):
        task, destination = found
        movable[task.node_id].pop()
        if not place_on_node(node_set, task, destination.id).assigned:
            continue
        source = node_set.get(task.node_id)
        assert source is not None
        source.remove_task(task.id)
        tree.move(source.id, destination.id)
        yield TaskChange(
            action=TaskChange.Action.MOVE,
            service_id=service.id,
            service_name=service.spec.annotations.name,
            slot=task.slot,
            task_id=task.id,
            from_node_id=source.id,
            to_node_id=destination.id,
        )


def _with_current_spec(task: api.Task, service: api.Service) -> api.Task:
    """Return the task as its replacement would be. Changed placement rules keep existing tasks."""
    if task.spec_version == service.spec_version:
        return task
    updated = copy.deepcopy(task)
    updated.spec.CopyFrom(service.spec.task)
    updated.spec_version.CopyFrom(service.spec_version)
    return updated


@dataclass(frozen=True, slots=True)
class _Tree:
    """The branches above each node, ending with the node itself, and their numbers of tasks."""

    paths: dict[str, list[_Branch]]
    counts: Counter[_Branch]

    @classmethod
    def build(cls, node_set: NodeSet, service: api.Service) -> Self:
        preferences = service.spec.task.placement.preferences
        names = [preference.spread.spread_descriptor for preference in preferences]
        tree = cls({}, Counter())
        for node in node_set:
            values = (*(constraints.label(name, node.node) or "" for name in names), node.id)
            tree.paths[node.id] = [values[: depth + 1] for depth in range(len(values))]
            for branch in tree.paths[node.id]:
                tree.counts[branch] += node.by_service.get(service.id, 0)
        return tree

    def load(self, node_id: str) -> list[int]:
        return [self.counts[branch] for branch in self.paths[node_id]]

    def gain(self, source_id: str, destination_id: str) -> tuple[int, int] | None:
        """Rank a move, or return None unless it evens the tree. Higher levels rank first."""
        pairs = zip(self.paths[source_id], self.paths[destination_id], strict=True)
        for depth, (source, destination) in enumerate(pairs):
            if source != destination:
                difference = self.counts[source] - self.counts[destination]
                return (-depth, difference) if difference > 1 else None
        return None

    def move(self, source_id: str, destination_id: str) -> None:
        self.counts.subtract(self.paths[source_id])
        self.counts.update(self.paths[destination_id])


def _next_move(
    node_set: NodeSet, tree: _Tree, movable: dict[str, list[api.Task]]
) -> tuple[api.Task, NodeInfo] | None:
    """Return the best task to move and its destination. The highest slot of a node goes first."""
    sources = sorted(
        (node_id for node_id, node_tasks in movable.items() if node_tasks),
        key=lambda node_id: (tree.load(node_id), node_id),
        reverse=True,
    )
    if not sources:
        return None
    sample = movable[sources[0]][-1]
    filters = filters_for(sample, node_set.demand(sample), node_set.volumes, node_set.full_networks)
    engine = engine_of(sample)
    eligible = sorted(
        (node for node in node_set.find_eligible(filters)[0] if engine not in node.impaired),
        key=lambda node: (tree.load(node.id), node.desired_tasks, node.id),
    )
    destinations = _first_per_group(tree, (node.id for node in eligible))
    candidates = [
        (gain, source_id, node)
        for source_id in _first_per_group(tree, sources)
        for node_id in destinations
        if (gain := tree.gain(source_id, node_id)) and (node := node_set.get(node_id))
    ]
    if not candidates:
        return None
    _, source_id, destination = max(candidates, key=lambda candidate: candidate[0])
    return movable[source_id][-1], destination


def _first_per_group(tree: _Tree, node_ids: Iterable[str]) -> list[str]:
    """Return the first of each group of nodes with the same labels; it stands for the others."""
    first: dict[_Branch, str] = {}
    for node_id in node_ids:
        first.setdefault(tree.paths[node_id][-1][:-1], node_id)
    return list(first.values())
