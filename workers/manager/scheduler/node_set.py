"""The nodes, and which task is on which of them."""

from collections.abc import Hashable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from contextlib import contextmanager
from typing import Final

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

_REMEMBERED: Final = (
    64  # sets of standing filters; each may hold as many entries as there are nodes
)


class NodeSet:
    """Every node of the store, with the tasks that it holds, and the volumes that these use."""

    def __init__(self, full_networks: AbstractSet[str] = frozenset()) -> None:
        self.volumes = VolumeSet()
        self.full_networks = full_networks
        self._nodes: dict[str, NodeInfo] = {}
        self._demands: dict[GroupKey, Demand] = {}
        self._standing: dict[Hashable, tuple[Sequence[NodeInfo], list[Rejected]]] = {}

    def __iter__(self) -> Iterator[NodeInfo]:
        return iter(self._nodes.values())

    def __len__(self) -> int:
        return len(self._nodes)

    def get(self, node_id: str) -> NodeInfo | None:
        return self._nodes.get(node_id)

    def find_eligible(self, filters: Sequence[Filter]) -> tuple[Sequence[NodeInfo], list[Rejected]]:
        """The nodes that pass all of the filters, and how many each of the others rejected.

        What standing filters say is remembered.
        """
        standing = [each for each in filters if each.cache_key is not None]
        names = tuple(each.cache_key for each in standing)
        known = self._standing.get(names)
        if known is None:
            if len(self._standing) >= _REMEMBERED:
                self._standing.clear()
            known = self._standing[names] = apply_filters(list(self), standing)
        fitting, rejected = apply_filters(
            known[0], [each for each in filters if each.cache_key is None]
        )
        return fitting, known[1] + rejected

    def put(self, node: api.Node) -> bool:
        """The node as it is now; True where it is a new one, whose tasks are not counted yet."""
        self._standing.clear()
        info = self._nodes.get(node.id)
        if info is not None:
            info.update(node)
            return False
        self._nodes[node.id] = NodeInfo(node)
        return True

    def drop(self, node_id: str) -> None:
        self._standing.clear()
        self._nodes.pop(node_id, None)

    def add_task(self, task: api.Task) -> None:
        """Count the task in on its node; a node that is not there holds volumes alone."""
        self.volumes.add_task(task)
        info = self._nodes.get(task.node_id)
        if info is not None:
            assigned = tuple(task.assigned_generic_resources)
            info.add_task(task.id, Reservation(self.demand(task), is_desired(task), assigned))

    def has_task(self, task: api.Task) -> bool:
        info = self._nodes.get(task.node_id)
        return info is not None and task.id in info.tasks

    def remove_task(self, task_id: str, node_id: str) -> bool:
        """Count the task out; False where that node did not hold it."""
        frees_volumes = self.volumes.remove_task(task_id)
        info = self._nodes.get(node_id)
        return (info is not None and info.remove_task(task_id)) or frees_volumes

    @contextmanager
    def without(self, node_id: str, task_id: str) -> Iterator[None]:
        """Treat the ports and reservations of a task as free for the duration of the block."""
        info = self._nodes.get(node_id)
        held = info.tasks.get(task_id) if info is not None else None
        if info is None or held is None:
            yield
            return
        info.remove_task(task_id)
        try:
            yield
        finally:
            info.add_task(task_id, held)

    def demand(self, task: api.Task) -> Demand:
        """What the task takes: worked out once for all that are alike."""
        kind = group_key(task)
        demand = self._demands.get(kind)
        if demand is None:
            demand = task_demand(task)
            if not kind.task_id:
                self._demands[kind] = demand
        return demand

    def evict_service(self, service_id: str) -> None:
        """The service is gone: nothing of its kind comes again."""
        for kind in [kind for kind in self._demands if kind.service_id == service_id]:
            del self._demands[kind]
