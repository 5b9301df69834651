"""The OneOffTasks service. Each task exists only as long as the stream that created it."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import networks, nodes, times
from swarmd.api.protos.exec_pb2 import RunOneOffRequest, RunOneOffResponse
from swarmd.api.protos.exec_pb2_grpc import OneOffTasksServicer
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.common.logs import fields, get_logger
from swarmd.errors import FailedPreconditionError, NotFoundError, SwarmError
from swarmd.rules.lifecycle import one_off
from swarmd.rules.releases import deployments
from swarmd.store import Select, Store, WriteTx
from workers.manager.common.placement import colocation, fit
from workers.manager.features.exec import access

log = get_logger(__name__)

_RETRY_SECONDS: Final = 1.0


class OneOffTasks(OneOffTasksServicer):
    """The servicer, and the leader component that deletes the tasks of closed streams."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._in_use: set[str] = set()
        self._released = asyncio.Event()

    async def RunOneOff(
        self, request: RunOneOffRequest, context: Any
    ) -> AsyncIterator[RunOneOffResponse]:
        """Create a task and stream its changes until it is deleted or the client leaves."""
        task_id = ids.new_id(self._rng)
        self._in_use.add(task_id)
        try:
            changes = Select(api.Task, where=lambda event: event.object.id == task_id)
            async with self._store.watch(changes) as watcher:
                await self._store.update(partial(self._create, request, task_id))
                async for _ in watcher:
                    if (task := self._store.view().tasks.get(task_id)) is None:
                        return
                    yield RunOneOffResponse(task=task)
        finally:
            self._in_use.discard(task_id)
            self._released.set()

    async def run(self) -> None:
        """Delete unused one-off tasks, including those that an earlier leader left behind."""
        while True:
            self._released.clear()
            try:
                await self._delete_unused()
            except SwarmError as error:
                log.warning("failed to delete a one-off task; retrying", extra=fields(reason=error))
                await self._clock.sleep(_RETRY_SECONDS)
            else:
                await self._released.wait()

    async def _delete_unused(self) -> None:
        # An update runs after any creation that a cancelled call has already submitted.
        tasks = await self._store.update(lambda tx: tx.tasks.find())
        active = filter(deployments.is_active, self._store.view().deployments.find())
        builds = {key for item in active for member in item.members for key in member.builds}
        async for task in iter_cooperatively(tasks):
            if one_off.is_one_off(task) and task.id not in self._in_use and task.id not in builds:
                await self._store.update(partial(_delete, task.id))

    def _create(self, request: RunOneOffRequest, task_id: str, tx: WriteTx) -> None:
        access.check_enabled(tx)
        service = tx.services.get(request.service_id)
        if service is None:
            raise NotFoundError("service", request.service_id)
        if not service.spec.task.HasField("container"):
            raise FailedPreconditionError(f"service {service.id} cannot run commands")
        task = one_off.build(service)
        task.id, task.node_id = task_id, request.node_id or _pinned_node(tx, service)
        if task.node_id and tx.nodes.get(task.node_id) is None:
            raise NotFoundError("node", task.node_id)
        if not task.node_id:
            _exclude_unsupported_nodes(tx, task)
        now = times.timestamp(self._clock.now())
        task.status.CopyFrom(api.TaskStatus(state=api.TaskState.NEW, timestamp=now))
        tx.tasks.create(task)


def _exclude_unsupported_nodes(tx: WriteTx, task: api.Task) -> None:
    """Keep the task off nodes that cannot run commands. Raise if it could run only on those."""
    members = tx.nodes.find()
    unsupported = {
        node.id for node in members if node.HasField("description") and nodes.is_foreign(node)
    }
    attached = (tx.networks.get(attachment.target) for attachment in task.spec.networks)
    overlays = [network for network in attached if network and networks.spans_nodes(network)]
    eligible = [
        node
        for node in members
        if fit.satisfies(task.spec, node)
        and all(networks.can_attach(node, network) for network in overlays)
    ]
    if eligible and unsupported.issuperset(node.id for node in eligible):
        node = eligible[0]
        raise FailedPreconditionError(
            "none of the service's nodes supports one-off tasks;"
            f" node {node.description.hostname or node.id} runs Docker Engine:"
            " use `docker run` on that node"
        )
    task.spec.placement.constraints.extend(f"node.id!={node_id}" for node_id in sorted(unsupported))


def _pinned_node(tx: WriteTx, service: api.Service) -> str:
    """Return the node that the service's first replica requires, if there is one."""
    spec = service.spec
    task = api.Task(
        service_id=service.id, slot=1, spec=spec.task, service_annotations=spec.annotations
    )
    required = colocation.Groups(tx).resolve(task)
    if required.obstacle:
        raise FailedPreconditionError(f"{spec.annotations.name} is {required.obstacle}")
    return required.node_id


def _delete(task_id: str, tx: WriteTx) -> None:
    if tx.tasks.get(task_id) is not None:
        tx.tasks.delete(task_id)
