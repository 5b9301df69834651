"""Even distribution of tasks over nodes and label values.

Placement preferences form a tree. The first preference splits the nodes by the value of a label,
the next splits each branch, and so on. Nodes without the label share a branch. At each level, tasks
are distributed as evenly as capacity allows.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

from swarmd import api
from workers.manager.common.placement import constraints
from workers.manager.scheduler.node_info import MAX_FAILURES, GroupKey, NodeInfo

Share = tuple[NodeInfo, int]  # a node, and how many tasks it gets
Distributor = Callable[[Sequence[NodeInfo], int], list[Share]]


def split_evenly(
    counts: Sequence[int], capacity: Sequence[int], n: int, ties: Sequence[int]
) -> list[int]:
    """Split n items over buckets so that their counts become as even as capacity allows.

    This is equivalent to adding one item at a time to the non-full bucket with the lowest count. A
    tie goes to the bucket with the lowest sum of its `ties` value and the items added so far.
    """
    n = min(n, sum(capacity))
    if n <= 0:
        return [0] * len(counts)
    capacity = [min(r, n) for r in capacity]
    level = _fill_level(counts, capacity, n)
    shares = [min(r, max(0, level - c)) for c, r in zip(counts, capacity, strict=True)]
    remaining = n - sum(shares)
    if remaining:
        at_level = [i for i, c in enumerate(counts) if c <= level and capacity[i] > shares[i]]
        at_level.sort(key=lambda i: ties[i] + shares[i])
        for i in at_level[:remaining]:
            shares[i] += 1
    return shares


def group_by_failures(
    nodes: Sequence[NodeInfo], group: GroupKey, now: float
) -> Iterable[Sequence[NodeInfo]]:
    """Group nodes into tiers: healthy nodes first, then by number of recent failures."""
    failing = [node for node in nodes if node.failures]
    if not failing:
        return [nodes]
    tiers: dict[int, list[NodeInfo]] = {}
    for node in nodes:
        failures = node.recent_failures(group, now)
        tiers.setdefault(failures if failures >= MAX_FAILURES else 0, []).append(node)
    return [tiers[failures] for failures in sorted(tiers)]


def least_loaded(nodes: Sequence[NodeInfo], service_id: str, n: int) -> Sequence[NodeInfo]:
    """Return the n least loaded nodes. Every node passed in must have spare capacity."""
    if n >= len(nodes):
        return nodes
    # Pack both sort keys into one integer, which compares faster than a tuple.
    ranks = [(node.by_service.get(service_id, 0) << 40) + node.desired_tasks for node in nodes]
    last = sorted(ranks)[n - 1]
    first = [node for node, rank in zip(nodes, ranks, strict=True) if rank < last]
    tied = (node for node, rank in zip(nodes, ranks, strict=True) if rank == last)
    return [*first, *islice(tied, n - len(first))]


def _fill_level(counts: Sequence[int], capacity: Sequence[int], n: int) -> int:
    """Return the highest count to which every bucket can be filled with at most n items."""
    buckets = Counter(zip(counts, capacity, strict=True))
    low, high = min(counts), max(counts) + n
    while low < high:
        middle = (low + high + 1) // 2
        needed = sum(min(r, middle - c) * times for (c, r), times in buckets.items() if c < middle)
        low, high = (middle, high) if needed <= n else (low, middle - 1)
    return low


@dataclass(slots=True)
class Branch:
    """A subtree of nodes that have the same values for the labels above it."""

    tasks: int = 0  # the service's tasks, including those on ineligible nodes
    capacity: int = 0
    nodes: list[NodeInfo] = field(default_factory=list)  # eligible nodes; only set on leaves
    branches: dict[str, "Branch"] = field(default_factory=dict)

    def distribute(self, n: int, distribute_leaf: Distributor) -> list[Share]:
        """Distribute up to n tasks, calling `distribute_leaf` for the nodes of each leaf."""
        if not self.branches:
            return distribute_leaf(self.nodes, n)
        children = list(self.branches.values())
        counts = [child.tasks for child in children]
        shares = split_evenly(counts, [child.capacity for child in children], n, counts)
        results = (
            child.distribute(part, distribute_leaf)
            for child, part in zip(children, shares, strict=True)
            if part
        )
        return [share for part in results for share in part]


def build_tree(
    nodes: Iterable[NodeInfo],
    capacity: Mapping[str, int],
    service_id: str,
    preferences: Sequence[api.PlacementPreference],
) -> Branch:
    """Build the preference tree. `capacity` contains the eligible nodes, by ID."""
    names = _label_names(preferences)
    root = Branch()
    for node in nodes:
        tasks, free = node.by_service.get(service_id, 0), capacity.get(node.id, 0)
        branch = root
        branch.tasks += tasks
        branch.capacity += free
        for name in names:
            value = constraints.label(name, node.node) or ""
            branch = branch.branches.setdefault(value, Branch())
            branch.tasks += tasks
            branch.capacity += free
        if free:
            branch.nodes.append(node)
    return root


def _label_names(preferences: Iterable[api.PlacementPreference]) -> list[str]:
    """Return the labels to spread over. Preferences for other keys are ignored."""
    names = [preference.spread.spread_descriptor for preference in preferences]
    return [name for name in names if constraints.label(name, api.Node()) is not None]
