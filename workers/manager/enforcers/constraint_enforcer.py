"""Moves tasks off nodes that no longer fit, because a node's labels or resources changed.

The orchestrators move the tasks of a drained node; a paused node keeps the tasks it has.
"""

from collections.abc import Iterable
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, resources, tasks
from swarmd.clock import Clock, iter_cooperatively
from swarmd.logs import fields, get_logger
from swarmd.store import ReadTx, Select, Store, Updated, Watcher, by
from workers.manager.enforcers.rejections import Rejections, should_run
from workers.manager.placement import fit

log = get_logger(__name__)
MESSAGE: Final = "task rejected by constraint enforcer"
REASON: Final = "assigned node no longer meets constraints"


class ConstraintEnforcer:
    """Checks a node's tasks whenever the node's spec, role or description changed."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._rejections = Rejections(store, clock, rng, message=MESSAGE, reason=REASON)

    async def run(self) -> None:
        """Keep every node free of tasks that do not fit, until cancelled."""
        await self._store.follow(self._follow, Select(api.Node, {Updated}, _may_unfit))

    async def _follow(self, watcher: Watcher) -> None:
        await self._enforce({node.id for node in self._store.view().nodes.find()})
        async for events in watcher:
            await self._enforce({event.object.id for event in events if isinstance(event, Updated)})

    async def _enforce(self, node_ids: set[str]) -> None:
        await self._rejections.reject(partial(self._find, node_ids))

    async def _find(self, node_ids: set[str]) -> list[str]:
        tx, found = self._store.view(), list[str]()
        async for node_id in iter_cooperatively(node_ids, 1):
            node = tx.nodes.get(node_id)
            unfit = unfit_tasks(tx, node) if node is not None else []
            if unfit:
                details = fields(node=node_id, tasks=len(unfit))
                log.info("rejecting tasks that no longer fit", extra=details)
            found += [task.id for task in unfit]
        return found


def unfit_tasks(tx: ReadTx, node: api.Node) -> list[api.Task]:
    """The node's tasks that may not stay; where resources are short, the newest of them.

    A task that is bound to the node and still waits for room there takes none from running tasks.
    """
    if not nodes.is_active(node):
        return []
    room = _Room(node.description.resources)
    there = [task for task in tx.tasks.find(by.node(node.id)) if should_run(task)]
    return [
        task
        for task in sorted(there, key=tasks.created)
        if not _meets(tx, task, node)
        or (task.status.state >= api.TaskState.ASSIGNED and not room.take(task))
    ]


class _Room:
    """What a node has, less what its tasks take, one after another."""

    def __init__(self, offered: api.Resources) -> None:
        self._cpus = offered.nano_cpus
        self._memory = offered.memory_bytes
        self._pool = resources.GenericPool(offered.generic)
        self._names = {_name(one) for one in offered.generic}

    def take(self, task: api.Task) -> bool:
        """Whether the task fits into what is left; if so, it takes its share."""
        asked, assigned = task.spec.resources.reservations, task.assigned_generic_resources
        if asked.nano_cpus > self._cpus or asked.memory_bytes > self._memory:
            return False
        if not self._has(assigned):
            return False
        self._cpus -= asked.nano_cpus
        self._memory -= asked.memory_bytes
        self._pool.take(assigned)
        return True

    def _has(self, assigned: Iterable[api.GenericResource]) -> bool:
        counts = resources.wanted(assigned)
        named = [one for one in assigned if one.HasField("named_resource_spec")]
        return self._pool.fits(counts) and all(_name(one) in self._names for one in named)


def _name(resource: api.GenericResource) -> tuple[str, str]:
    return resource.named_resource_spec.kind, resource.named_resource_spec.value


def _meets(tx: ReadTx, task: api.Task, node: api.Node) -> bool:
    # The service's constraints of today: an update that changes nothing but them leaves a task
    # where it is if its node meets them, with the old ones in its spec.
    service = tx.services.get(task.service_id)
    spec = task.spec if service is None else service.spec.task
    return fit.satisfies(spec, node)


def _may_unfit(event: Any) -> bool:
    new, old = event.object, event.old
    return bool(
        new.spec != old.spec
        or new.role != old.role
        or new.description != old.description
        or new.status.addr != old.status.addr
    )
