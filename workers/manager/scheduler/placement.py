"""Assignment of a group of identical tasks to nodes.

Placing a task also reserves its resources in the NodeSet, so later calls account for it.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import NamedTuple

from swarmd import api
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.scheduling.engines import engine_of
from workers.manager.scheduler.filters import apply_filters, explain, filters_for
from workers.manager.scheduler.node_info import Demand, NodeInfo, Reservation
from workers.manager.scheduler.node_set import NodeSet
from workers.manager.scheduler.spread import (
    Share,
    build_tree,
    group_by_failures,
    least_loaded,
    split_evenly,
)
from workers.manager.scheduler.volumes import VolumeSet, cluster_mounts


class Assignment(NamedTuple):
    """A task, its chosen node and that node's version, and the resources assigned to it."""

    task: api.Task
    node: NodeInfo
    node_version: int
    generic: Sequence[api.GenericResource]
    volumes: Sequence[api.VolumeAttachment] = ()


@dataclass(frozen=True, slots=True)
class Placement:
    """The result of placing a group of tasks."""

    assigned: list[Assignment] = field(default_factory=list)
    unassigned: Sequence[api.Task] = ()
    reason: str = ""  # why the unassigned tasks did not fit
    exclusions: str = ""  # why other nodes were rejected for the assigned tasks


def place(
    nodes: NodeSet, tasks: Sequence[api.Task], now: float, skipped: frozenset[str] = frozenset()
) -> Placement:
    """Assign as many of the tasks as fit, following their placement preferences.

    The `skipped` nodes are used only if no other node fits. So are degraded nodes, because a
    program is better off there than not running.
    """
    if cluster_mounts(tasks[0]):
        return _place_one_by_one(nodes, tasks, now, skipped)
    return _place(nodes, tasks, now, skipped)


def place_in_update(
    nodes: NodeSet,
    tasks: Sequence[api.Task],
    replaced: Mapping[str, str],
    now: float,
    skipped: frozenset[str],
) -> Iterator[Placement]:
    """Place tasks while the `replaced` tasks, whose nodes are given by task ID, still run.

    Those do not count for spreading. But a task may only take the ports, reservations and place
    of its own predecessor, because no other is certain to stop before it starts.
    """
    if not tasks[0].spec.placement.max_replicas:
        with nodes.stopping(replaced):
            placed = place(nodes, tasks, now, skipped)
        yield replace(placed, unassigned=())
        tasks = placed.unassigned
    for task in tasks:
        old_id = TaskLabel.REPLACES.read(task)
        with nodes.without(replaced.get(old_id, ""), old_id):
            placed = place(nodes, [task], now, skipped)
        yield placed


def _place_one_by_one(
    nodes: NodeSet, tasks: Sequence[api.Task], now: float, skipped: frozenset[str]
) -> Placement:
    """Place tasks individually, because each one changes which volumes are available."""
    assigned: list[Assignment] = []
    exclusions = ""
    for index, task in enumerate(tasks):
        placed = _place(nodes, [task], now, skipped)
        if not placed.assigned:
            return Placement(assigned, tasks[index:], placed.reason, exclusions)
        assigned += placed.assigned
        exclusions = placed.exclusions
    return Placement(assigned, exclusions=exclusions)


def _place(
    nodes: NodeSet, tasks: Sequence[api.Task], now: float, skipped: frozenset[str]
) -> Placement:
    task, demand = tasks[0], nodes.demand(tasks[0])
    filters = filters_for(task, demand, nodes.volumes, nodes.full_networks)
    eligible, rejected = nodes.find_eligible(filters)
    if skipped:
        eligible = [node for node in eligible if node.id not in skipped] or eligible
    engine = engine_of(task)
    degraded = [node for node in eligible if engine in node.impaired] if nodes.degraded else []
    healthy = [node for node in eligible if engine not in node.impaired] if degraded else eligible
    assigned = _spread(nodes, healthy, tasks, now)
    if degraded and len(assigned) < len(tasks):
        assigned += _spread(nodes, degraded, tasks[len(assigned) :], now)
    exclusions = explain(rejected)
    if len(assigned) == len(tasks):
        return Placement(assigned, exclusions=exclusions)
    # The eligible nodes are now full. Filter again to find out which resource ran out.
    _, rejected = apply_filters(list(nodes), filters)
    return Placement(assigned, tasks[len(assigned) :], explain(rejected), exclusions)


def _spread(
    nodes: NodeSet, eligible: Sequence[NodeInfo], tasks: Sequence[api.Task], now: float
) -> list[Assignment]:
    """Assign as many of the tasks as fit on the eligible nodes."""
    demand = nodes.demand(tasks[0])
    distribute = partial(_distribute, demand=demand, now=now)
    if preferences := tasks[0].spec.placement.preferences:
        capacity = {node.id: node.capacity(demand) for node in eligible}
        tree = build_tree(nodes, capacity, demand.group.service_id, preferences)
        shares = tree.distribute(len(tasks), distribute)
    else:
        shares = distribute(eligible, len(tasks))
    return _assign(shares, tasks, demand, nodes.volumes)


def place_on_node(nodes: NodeSet, task: api.Task, node_id: str = "") -> Placement:
    """Place the task on the given node, by default the one it was created for."""
    node = nodes.get(node_id or task.node_id)
    if node is None:
        return Placement(unassigned=[task])
    demand = nodes.demand(task)
    filters = filters_for(task, demand, nodes.volumes, nodes.full_networks)
    # The task it replaces stops before this one starts, so the two never compete.
    with nodes.without(node.id, TaskLabel.REPLACES.read(task)):
        eligible, rejected = apply_filters([node], filters)
    if not eligible:
        return Placement(unassigned=[task], reason=explain(rejected))
    return Placement(_assign([(node, 1)], [task], demand, nodes.volumes))


def _distribute(eligible: Sequence[NodeInfo], n: int, demand: Demand, now: float) -> list[Share]:
    """Distribute tasks, preferring nodes with the fewest of this service, then the fewest total."""
    service_id = demand.group.service_id
    shares: list[Share] = []
    for tier in group_by_failures(eligible, demand.group, now):
        nodes = least_loaded(tier, service_id, n)
        counts = [node.by_service.get(service_id, 0) for node in nodes]
        capacity = [node.capacity(demand) for node in nodes]
        parts = split_evenly(counts, capacity, n, [node.desired_tasks for node in nodes])
        shares += [(node, part) for node, part in zip(nodes, parts, strict=True) if part]
        n -= sum(parts)
        if not n:
            break
    return shares


def _assign(
    shares: Sequence[Share], tasks: Sequence[api.Task], demand: Demand, volumes: VolumeSet
) -> list[Assignment]:
    queue = iter(tasks)
    assigned: list[Assignment] = []
    for node, count in shares:
        batch = list(islice(queue, count))
        version = node.version
        if demand.generic:
            assigned += [_claim(node, task, demand, demand.generic) for task in batch]
        else:
            node.add_new_tasks([task.id for task in batch], demand)
            assigned += [Assignment(task, node, version, ()) for task in batch]
    return (
        [_with_volumes(assignment, volumes) for assignment in assigned]
        if cluster_mounts(tasks[0])
        else assigned
    )


def _with_volumes(assignment: Assignment, volumes: VolumeSet) -> Assignment:
    """Add the task's volumes; the node was chosen because it can use them."""
    task, node = assignment.task, assignment.node
    chosen = volumes.choose(task, node)
    assert chosen is not None, "the volume filter accepted this node"
    volumes.reserve(task, node.id, chosen)
    return assignment._replace(volumes=chosen)


def _claim(
    node: NodeInfo, task: api.Task, demand: Demand, generic: Mapping[str, int]
) -> Assignment:
    chosen = node.generic.choose(generic)
    node.add_task(task.id, Reservation(demand, desired=True, generic=chosen))
    return Assignment(task, node, node.version, chosen)
