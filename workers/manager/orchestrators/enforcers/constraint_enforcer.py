"""Rejection of tasks that no longer fit their node after its labels or resources change.

The orchestrators handle drained nodes, and paused nodes keep their tasks.
"""

from collections.abc import Iterable
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.common.logs import fields, get_logger
from swarmd.rules.scheduling import resources
from swarmd.store import ReadTx, Select, Store, Updated, Watcher, by
from workers.manager.common.guard import Guard
from workers.manager.common.placement import fit
from workers.manager.orchestrators.enforcers.rejections import Rejections, should_run

log = get_logger(__name__)
MESSAGE: Final = "task rejected by constraint enforcer"
REASON: Final = "assigned node no longer meets constraints"


class ConstraintEnforcer:
    """A component that rechecks a node's tasks when its spec, role or description changes."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._guard = Guard("ConstraintEnforcer", store)
        self._rejections = Rejections(store, clock, rng, message=MESSAGE, reason=REASON)

    async def run(self) -> None:
        """Enforce constraints until cancelled."""
        await self._guard.follow(self._follow, Select(api.Node, {Updated}, _affects_placement))

    async def _follow(self, watcher: Watcher) -> None:
        await self._enforce({node.id for node in self._store.view().nodes.find()})
        async for events in watcher:
            await self._enforce({event.object.id for event in events if isinstance(event, Updated)})

    async def _enforce(self, node_ids: set[str]) -> None:
        await self._rejections.reject(partial(self._find_unfit, node_ids))

    async def _find_unfit(self, node_ids: set[str]) -> list[str]:
        tx, task_ids = self._store.view(), list[str]()
        async for node_id in iter_cooperatively(node_ids, 1):
            node = tx.nodes.get(node_id)
            unfit = []
            with self._guard:
                unfit = unfit_tasks(tx, node) if node is not None else []
            if unfit:
                details = fields(node=node_id, tasks=len(unfit))
                log.info("rejecting tasks that no longer fit", extra=details)
            task_ids += [task.id for task in unfit]
        return task_ids


def unfit_tasks(tx: ReadTx, node: api.Node) -> list[api.Task]:
    """Return the tasks that must leave the node. The oldest tasks get resources first.

    A task that is bound to the node but still pending does not consume resources. Neither does
    one that waits to take those of the task that it replaces.
    """
    if not nodes.is_active(node):
        return []
    capacity = _Capacity(node.description.resources)
    active = [task for task in tx.tasks.find(by.node(node.id)) if should_run(task)]
    active_ids = {task.id for task in active}

    def consumes(task: api.Task) -> bool:
        is_placed = task.status.state >= api.TaskState.ASSIGNED
        return is_placed and TaskLabel.REPLACES.read(task) not in active_ids

    return [
        task
        for task in sorted(active, key=tasks.created)
        if not _meets_constraints(tx, task, node) or (consumes(task) and not capacity.take(task))
    ]


class _Capacity:
    """The remaining resources of a node."""

    def __init__(self, offered: api.Resources) -> None:
        self._cpus = offered.nano_cpus
        self._memory = offered.memory_bytes
        self._pool = resources.GenericPool(offered.generic)
        self._names = {_resource_key(resource) for resource in offered.generic}

    def take(self, task: api.Task) -> bool:
        """Reserve the task's resources if they are available, and return whether they were."""
        reserved, assigned = task.spec.resources.reservations, task.assigned_generic_resources
        if reserved.nano_cpus > self._cpus or reserved.memory_bytes > self._memory:
            return False
        if not self._has_generic(assigned):
            return False
        self._cpus -= reserved.nano_cpus
        self._memory -= reserved.memory_bytes
        self._pool.take(assigned)
        return True

    def _has_generic(self, assigned: Iterable[api.GenericResource]) -> bool:
        counts = resources.wanted(assigned)
        named = [resource for resource in assigned if resource.HasField("named_resource_spec")]
        return self._pool.fits(counts) and all(
            _resource_key(resource) in self._names for resource in named
        )


def _resource_key(resource: api.GenericResource) -> tuple[str, str]:
    return resource.named_resource_spec.kind, resource.named_resource_spec.value


def _meets_constraints(tx: ReadTx, task: api.Task, node: api.Node) -> bool:
    # Use the service's current constraints. An update that only changes constraints keeps the tasks
    # that satisfy them, and their specs still hold the old ones.
    service = tx.services.get(task.service_id)
    spec = task.spec if service is None else service.spec.task
    return fit.satisfies(spec, node)


def _affects_placement(event: Any) -> bool:
    new, old = event.object, event.old
    return bool(
        new.spec != old.spec
        or new.role != old.role
        or new.description != old.description
        or new.status.addr != old.status.addr
    )
