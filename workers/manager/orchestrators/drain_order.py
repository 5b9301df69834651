"""The order in which a drain stops the tasks that cannot move.

They keep running until the other tasks have moved, because a replacement may need them to become
healthy. They then stop in reverse dependency order. All drained nodes count as one.
"""

from collections.abc import Collection
from dataclasses import dataclass
from functools import cached_property

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.rules import defaults
from swarmd.rules.lifecycle import dependencies, moves
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common import slots
from workers.manager.common.placement import affinity, fit
from workers.manager.orchestrators import start_order

Replica = tuple[str, int]
"""A service ID and a slot."""


def has_destination(tx: ReadTx, service: api.Service) -> bool:
    """Return whether a replica could run on a node that is not drained."""
    return not affinity.has_pins(service) and any(
        nodes.is_active(node) and not nodes.is_down(node) and fit.satisfies(service.spec.task, node)
        for node in tx.nodes.find()
    )


def is_global_dependency(tx: ReadTx, task: api.Task, service: api.Service) -> bool:
    """Return whether this is a global task on a drained node, and another service needs it."""
    name = service.spec.annotations.name
    return (
        services.is_global(service)
        and tasks.is_running(task)
        and _is_draining(tx.nodes.get(task.node_id))
        and any(name in dependencies.read(other.spec) for other in tx.services.find())
    )


def _is_draining(node: api.Node | None) -> bool:
    return nodes.is_drained(node) and not nodes.is_down(node)


@dataclass(frozen=True)
class Drain:
    """The state of the drained nodes at one moment."""

    tx: ReadTx
    nodes_settled: bool
    was_moving: Collection[Replica]
    """The last value of `moving`, because the reaper may delete a task as soon as it exits."""

    def holds(self, service: api.Service, stalled_seconds: float) -> bool:
        """Return whether the service's tasks cannot move, and may not stop yet."""
        timeout = options.of_service(service.spec).drain_timeout
        if not timeout or service.id not in self._stranded:
            return False
        name = service.spec.annotations.name
        names = dependencies.reachable(self._dependents, name)
        clients = [task for task in self._live if task.service_annotations.name in names]
        if stalled_seconds < timeout:
            return bool(self.moving or clients)
        # Other services have timeouts of their own. Jobs and cycles could hold it forever.
        return name not in names and not all(map(tasks.belongs_to_job, clients))

    @cached_property
    def service_ids(self) -> set[str]:
        """The services with a task that has yet to leave a drained node."""
        return {task.service_id for task in slots.desired(self._live)}

    @cached_property
    def moving(self) -> frozenset[Replica]:
        """The replicas that can move, and do not run on another node yet."""
        replicas = {(task.service_id, task.slot) for task in self._tasks if task.slot}
        return frozenset(filter(self._is_moving, replicas.union(self.was_moving)))

    @cached_property
    def _tasks(self) -> list[api.Task]:
        drained = filter(_is_draining, self.tx.nodes.find())
        return [task for node in drained for task in self.tx.tasks.find(by.node(node.id))]

    @cached_property
    def _live(self) -> list[api.Task]:
        states = (api.TaskState.STARTING, api.TaskState.RUNNING)
        return [task for task in self._tasks if task.status.state in states]

    @cached_property
    def _dependents(self) -> dict[str, set[str]]:
        return dependencies.dependents(self.tx.services.find())

    @cached_property
    def _stranded(self) -> set[str]:
        """The IDs of the services with a task that cannot move."""
        return {task.service_id for task in slots.desired(self._live) if self._cannot_move(task)}

    def _cannot_move(self, task: api.Task) -> bool:
        service = self.tx.services.get(task.service_id)
        if service is None or services.is_global(service) or not has_destination(self.tx, service):
            return True
        if defaults.restart_condition(task.spec) == api.RestartPolicy.NONE:
            return True
        slot = slots.desired(slots.of(self.tx, service, task))
        return self.nodes_settled and any(map(moves.is_unschedulable, slot))

    def _is_moving(self, replica: Replica) -> bool:
        service = self.tx.services.get(replica[0])
        if service is None or services.is_job(service) or affinity.has_pins(service):
            return False
        wanted = slots.desired(slots.find(self.tx, *replica))
        if any(_is_draining(self.tx.nodes.get(task.node_id)) for task in wanted):
            return service.id not in self._stranded
        return any(
            not (
                tasks.is_running(task) or moves.is_unschedulable(task) or moves.keeps_failing(task)
            )
            and not start_order.blocking_dependencies(self.tx, service, task)
            for task in wanted
        )
