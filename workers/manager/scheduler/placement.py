"""Which task goes to which node: alike tasks at once, dealt out by counting.

`place` also counts the tasks in on the nodes it chose, so that the next call knows of them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import NamedTuple

from swarmd import api
from swarmd.api import labels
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
    """A task, the node it is to run on as the decision saw it, and what it gets there."""

    task: api.Task
    node: NodeInfo
    node_version: int
    generic: Sequence[api.GenericResource]
    volumes: Sequence[api.VolumeAttachment] = ()


@dataclass(frozen=True, slots=True)
class Placement:
    """What came of a group of alike tasks."""

    assigned: list[Assignment] = field(default_factory=list)
    unassigned: Sequence[api.Task] = ()
    reason: str = ""  # why those were left, by filter and number of nodes
    exclusions: str = ""  # why the assigned ones are not on the nodes that did not fit, likewise


def place(
    nodes: NodeSet, tasks: Sequence[api.Task], now: float, skipped: frozenset[str] = frozenset()
) -> Placement:
    """Nodes for as many of these alike tasks as fit, spread as their spec prefers.

    The `skipped` nodes are used only if no other node fits.
    """
    if cluster_mounts(tasks[0]):
        return _place_one_by_one(nodes, tasks, now, skipped)
    return _place(nodes, tasks, now, skipped)


def _place_one_by_one(
    nodes: NodeSet, tasks: Sequence[api.Task], now: float, skipped: frozenset[str]
) -> Placement:
    """What volumes one task gets decides which are left for the next."""
    assigned: list[Assignment] = []
    elsewhere = ""
    for number, task in enumerate(tasks):
        placed = _place(nodes, [task], now, skipped)
        if not placed.assigned:
            return Placement(assigned, tasks[number:], placed.reason, elsewhere)
        assigned += placed.assigned
        elsewhere = placed.exclusions
    return Placement(assigned, exclusions=elsewhere)


def _place(
    nodes: NodeSet, tasks: Sequence[api.Task], now: float, skipped: frozenset[str]
) -> Placement:
    task, demand = tasks[0], nodes.demand(tasks[0])
    filters = filters_for(task, demand, nodes.volumes, nodes.full_networks)
    deal = partial(_deal, demand=demand, now=now)
    (fitting, rejected), preferences = nodes.find_eligible(filters), task.spec.placement.preferences
    if skipped:
        fitting = [node for node in fitting if node.id not in skipped] or fitting
    if preferences:
        room = {node.id: node.capacity(demand) for node in fitting}
        dealt = build_tree(nodes, room, demand.group.service_id, preferences).distribute(
            len(tasks), deal
        )
    else:
        dealt = deal(fitting, len(tasks))
    elsewhere = explain(rejected)
    assigned = _assign(dealt, tasks, demand, nodes.volumes)
    if len(assigned) == len(tasks):
        return Placement(assigned, exclusions=elsewhere)
    # Nodes that fitted are full now: asked again, they say of what.
    _, rejected = apply_filters(list(nodes), filters)
    return Placement(assigned, tasks[len(assigned) :], explain(rejected), elsewhere)


def place_on_node(nodes: NodeSet, task: api.Task, node_id: str = "") -> Placement:
    """Place the task on the given node, by default the one it was created for."""
    node = nodes.get(node_id or task.node_id)
    if node is None:
        return Placement(unassigned=[task])
    demand = nodes.demand(task)
    filters = filters_for(task, demand, nodes.volumes, nodes.full_networks)
    # The task it replaces stops before this one starts, so the two never compete.
    with nodes.without(node.id, task.annotations.labels.get(labels.REPLACES, "")):
        fitting, rejected = apply_filters([node], filters)
    if not fitting:
        return Placement(unassigned=[task], reason=explain(rejected))
    return Placement(_assign([(node, 1)], [task], demand, nodes.volumes))


def _deal(fitting: Sequence[NodeInfo], n: int, demand: Demand, now: float) -> list[Share]:
    """Share tasks among the nodes with the fewest of the service, then the fewest in all."""
    service_id = demand.group.service_id
    dealt: list[Share] = []
    for tier in group_by_failures(fitting, demand.group, now):
        nodes = least_loaded(tier, service_id, n)
        counts = [node.by_service.get(service_id, 0) for node in nodes]
        room = [node.capacity(demand) for node in nodes]
        given = split_evenly(counts, room, n, [node.desired_tasks for node in nodes])
        dealt += [(node, part) for node, part in zip(nodes, given, strict=True) if part]
        n -= sum(given)
        if not n:
            break
    return dealt


def _assign(
    dealt: Sequence[Share], tasks: Sequence[api.Task], demand: Demand, volumes: VolumeSet
) -> list[Assignment]:
    queue = iter(tasks)
    assigned: list[Assignment] = []
    for node, count in dealt:
        some = list(islice(queue, count))
        version = node.version
        if demand.generic:
            assigned += [_claim(node, task, demand, demand.generic) for task in some]
        else:
            node.add_new_tasks([task.id for task in some], demand)
            assigned += [Assignment(task, node, version, ()) for task in some]
    return (
        [_with_volumes(each, volumes) for each in assigned]
        if cluster_mounts(tasks[0])
        else assigned
    )


def _with_volumes(assignment: Assignment, volumes: VolumeSet) -> Assignment:
    """Add the task's volumes; the node was chosen because it can use them."""
    task, node = assignment.task, assignment.node
    chosen = volumes.choose(task, node)
    assert chosen is not None, "a filter asked the same"
    volumes.reserve(task, node.id, chosen)
    return assignment._replace(volumes=chosen)


def _claim(
    node: NodeInfo, task: api.Task, demand: Demand, generic: Mapping[str, int]
) -> Assignment:
    chosen = node.generic.choose(generic)
    node.add_task(task.id, Reservation(demand, desired=True, generic=chosen))
    return Assignment(task, node, node.version, chosen)
