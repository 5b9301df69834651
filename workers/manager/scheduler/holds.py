"""The reservations that replicas keep between the end of a task and the assignment of the next.

A hold is an ended task that remains in its node's model. Holds are derived from the stored tasks,
so a new leader has the same ones.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import task_restarts
from swarmd.store import ReadTx, by
from workers.manager.common import slots
from workers.manager.common.placement import affinity, fit, hosts
from workers.manager.scheduler.filters import named_filters
from workers.manager.scheduler.node_info import NodeInfo, is_desired
from workers.manager.scheduler.node_set import NodeSet

_TEMPORARY_FILTERS: Final = ("ready", "health")


def awaits_restart(task: api.Task) -> bool:
    """Return whether an ended task keeps its slot until its restart delay has passed."""
    return task.desired_state == api.TaskState.READY and tasks.is_terminal(task)


class Holds:
    """The last ended task of each replica that is going to run again on the same node."""

    def __init__(self, nodes: NodeSet) -> None:
        self._nodes = nodes
        self._ended: dict[str, dict[slots.Key, api.Task]] = {}  # by service
        self._successors: dict[str, dict[str, api.Task]] = {}  # by service, and ID of the next task
        self._changed: dict[str, None] = {}

    def has_service(self, service_id: str) -> bool:
        return service_id in self._ended

    def add(self, tx: ReadTx, task: api.Task) -> None:
        """Propose a hold for an ended task, in place of its slot's earlier one."""
        demand, service = self._nodes.demand(task), tx.services.get(task.service_id)
        if service is None or not task.node_id:
            return
        if demand.nano_cpus or demand.memory_bytes or demand.generic or demand.ports:
            ended, key = self._ended.setdefault(service.id, {}), slots.key(service, task)
            if (earlier := ended.get(key)) is not None:
                self._nodes.remove_task(earlier.id, earlier.node_id)
            ended[key] = task
            self.touch(service.id)

    def contains(self, task: api.Task) -> bool:
        ended = self._ended.get(task.service_id, {})
        held = ended.get(task.slot) or ended.get(task.node_id)
        return held is not None and held.id == task.id

    def touch(self, service_id: str) -> None:
        """Have the next `refresh` check the holds of a service."""
        if service_id in self._ended:
            self._changed[service_id] = None

    def touch_all(self) -> None:
        self._changed |= dict.fromkeys(self._ended)

    def take_changed(self) -> list[str]:
        """Return the services to pass to `refresh`."""
        changed, self._changed = self._changed, {}
        return list(changed)

    def refresh(self, tx: ReadTx, service_id: str) -> bool:
        """Apply a service's holds to the nodes, and return whether any has ended."""
        ended, service = self._ended.pop(service_id, {}), tx.services.get(service_id)
        self._successors.pop(service_id, None)
        for task in ended.values():
            self._nodes.remove_task(task.id, task.node_id)
        kept = {}
        for key, task in ended.items():
            node = self._nodes.get(task.node_id)
            next_task = service and _next_task(tx, service, task)
            if node is None or not next_task or not self._can_return(tx, next_task, node):
                continue
            self._nodes.hold(task)
            kept[key] = task
            if next_task.id != task.id:
                self._successors.setdefault(service_id, {})[next_task.id] = task
        if kept:
            self._ended[service_id] = kept
        return len(kept) < len(ended)

    def successors(self) -> Iterator[tuple[str, api.Task]]:
        """Yield the ID of each unassigned task that has a hold, and the ended task."""
        for successors in list(self._successors.values()):
            yield from (entry for entry in successors.items() if self.contains(entry[1]))

    def _can_return(self, tx: ReadTx, task: api.Task, node: NodeInfo) -> bool:
        """Return whether the task can use the node, once that is ready and its updates are over."""
        if not task.node_id:
            required = affinity.resolve(tx, task)
            if required.pinned and required.node_id not in ("", node.id):
                return False
        nodes = self._nodes
        filters = named_filters(task, nodes.demand(task), nodes.volumes, nodes.full_networks)
        lasting = [filters[name] for name in filters if name not in _TEMPORARY_FILTERS]
        if all(node_filter.passes(node) for node_filter in lasting):
            return True
        with ExitStack() as leaving:
            for other in filter(tasks.is_assigned, tx.tasks.find(by.node(node.id))):
                task_id = TaskLabel.REPLACES.read(other) if is_desired(other) else other.id
                leaving.enter_context(nodes.without(node.id, task_id))
            return all(node_filter.passes(node) for node_filter in lasting)


def _next_task(tx: ReadTx, service: api.Service, ended: api.Task) -> api.Task | None:
    """Return the replica's unassigned task, or the ended one if a successor is yet to be created.

    Return None if the replica has another place, or does not run again.
    """
    slot = slots.of(tx, service, ended)
    live = [task for task in slot if is_desired(task) and not tasks.is_terminal(task)]
    if live:
        return None if any(map(tasks.is_assigned, live)) else live[0]
    stored = tx.tasks.get(ended.id)
    return stored if stored is not None and _gets_successor(tx, service, stored, slot) else None


def _gets_successor(tx: ReadTx, service: api.Service, task: api.Task, slot: slots.Slot) -> bool:
    if is_desired(task):  # Its orchestrator has not decided yet.
        return not (services.is_job(service) and task.status.state == api.TaskState.COMPLETE)
    # A global service gets its next task only once the node is ready.
    if not services.is_global(service) or (node := tx.nodes.get(task.node_id)) is None:
        return False
    last = slots.newest(slot)
    attempts = task_restarts.attempts_used(last) if tasks.has_outcome(last) else 0
    return (
        last.desired_state != api.TaskState.REMOVE
        and fit.satisfies(service.spec.task, node)
        and hosts.serves(tx, service, node)
        and task_restarts.should_restart(last, attempts)
    )
