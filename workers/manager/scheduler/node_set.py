"""The scheduler's model of all nodes and their tasks."""

from collections.abc import Hashable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import contextmanager
from typing import Final
from weakref import WeakValueDictionary

from swarmd import api
from workers.manager.scheduler.filters import Filter, Rejected, apply_filters
from workers.manager.scheduler.node_info import (
    Demand,
    GroupKey,
    NodeInfo,
    Reservation,
    group_key,
    is_desired,
    task_demand,
)
from workers.manager.scheduler.volumes import VolumeSet

_MAX_CACHED_RESULTS: Final = 64  # each result may list every node


class NodeSet:
    """All nodes, the tasks assigned to them, and the volumes that those tasks use."""

    def __init__(self, full_networks: AbstractSet[str] = frozenset()) -> None:
        self.volumes = VolumeSet()
        self.full_networks = full_networks
        self.degraded: set[str] = set()
        """The IDs of the nodes that have an impaired engine."""
        self._nodes: dict[str, NodeInfo] = {}
        self._demands: WeakValueDictionary[GroupKey, Demand] = WeakValueDictionary()
        self._filter_cache: dict[Hashable, tuple[Sequence[NodeInfo], list[Rejected]]] = {}

    def __iter__(self) -> Iterator[NodeInfo]:
        return iter(self._nodes.values())

    def __len__(self) -> int:
        return len(self._nodes)

    def get(self, node_id: str) -> NodeInfo | None:
        return self._nodes.get(node_id)

    def find_eligible(self, filters: Sequence[Filter]) -> tuple[Sequence[NodeInfo], list[Rejected]]:
        """Return the nodes that pass every filter, and the number that each filter rejected.

        The results of cacheable filters are reused until a node changes.
        """
        cacheable = [node_filter for node_filter in filters if node_filter.cache_key is not None]
        key = tuple(node_filter.cache_key for node_filter in cacheable)
        cached = self._filter_cache.get(key)
        if cached is None:
            if len(self._filter_cache) >= _MAX_CACHED_RESULTS:
                self._filter_cache.clear()
            cached = self._filter_cache[key] = apply_filters(list(self), cacheable)
        eligible, rejected = apply_filters(
            cached[0], [node_filter for node_filter in filters if node_filter.cache_key is None]
        )
        return eligible, cached[1] + rejected

    def put(self, node: api.Node) -> bool:
        """Add or update a node. Return True if it is new, so its tasks still need to be added."""
        self._filter_cache.clear()
        info = self._nodes.get(node.id)
        if info is None:
            self._nodes[node.id] = NodeInfo(node)
        else:
            info.update(node)
        (self.degraded.add if self._nodes[node.id].impaired else self.degraded.discard)(node.id)
        return info is None

    def drop(self, node_id: str) -> None:
        self._filter_cache.clear()
        self._nodes.pop(node_id, None)
        self.degraded.discard(node_id)

    def add_task(self, task: api.Task) -> None:
        """Add a task to its node. If the node is unknown, only the volumes are reserved."""
        self.volumes.add_task(task)
        info = self._nodes.get(task.node_id)
        if info is not None:
            assigned = tuple(task.assigned_generic_resources)
            info.add_task(task.id, Reservation(self.demand(task), is_desired(task), assigned))

    def hold(self, task: api.Task) -> None:
        """Keep the resources and ports of an ended task, without counting it as a replica."""
        if (info := self._nodes.get(task.node_id)) is not None:
            assigned = tuple(task.assigned_generic_resources)
            info.add_task(task.id, Reservation(self.demand(task), desired=False, generic=assigned))

    def has_task(self, task: api.Task) -> bool:
        info = self._nodes.get(task.node_id)
        return info is not None and task.id in info.tasks

    def remove_task(self, task_id: str, node_id: str) -> bool:
        """Remove a task and return whether that freed any resources or volumes."""
        frees_volumes = self.volumes.remove_task(task_id)
        info = self._nodes.get(node_id)
        return (info is not None and info.remove_task(task_id)) or frees_volumes

    @contextmanager
    def without(self, node_id: str, task_id: str) -> Iterator[None]:
        """Treat the ports and reservations of a task as free for the duration of the block."""
        info = self._nodes.get(node_id)
        reservation = info.tasks.get(task_id) if info is not None else None
        if info is None or reservation is None:
            yield
            return
        info.remove_task(task_id)
        try:
            yield
        finally:
            info.add_task(task_id, reservation)

    @contextmanager
    def stopping(self, node_ids: Mapping[str, str]) -> Iterator[None]:
        """Treat tasks as stopping for the duration of the block. `node_ids` is keyed by task ID."""
        found = [
            (info, task_id, info.tasks[task_id])
            for task_id, node_id in node_ids.items()
            if (info := self._nodes.get(node_id)) and task_id in info.tasks
        ]
        for info, task_id, reservation in found:
            info.add_task(task_id, reservation._replace(desired=False))
        try:
            yield
        finally:
            for info, task_id, reservation in found:
                info.add_task(task_id, reservation)

    def demand(self, task: api.Task) -> Demand:
        """Return the task's demand, which its group shares for as long as a node holds it."""
        group = group_key(task)
        demand = self._demands.get(group)
        if demand is None:
            demand = self._demands[group] = task_demand(task)
        return demand
