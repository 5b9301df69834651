"""The leases that let at most one task of a replica run.

An agent runs an at-most-one task only while it holds the replica's lease, counted from the moment
at which it sent its last granted request. The leader gives the lease to another task only after the
agent has released it, or after a longer time has passed on the leader's clock. This holds whatever
the orchestrators, the enforcers or a user do to the tasks and nodes in the store.

The holder and the duration are stored but renewals are not, so a new leader waits for a full lease.
Releases differ in the default duration, but all of them wait for the stored one, and no agent
assumes a longer one.
"""

import asyncio
from functools import partial
from typing import Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.node_loss_pb2 import Lease, RenewLeasesRequest, RenewLeasesResponse
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import FailedPreconditionError, NotLeaderError, SwarmError
from swarmd.rules.lifecycle import node_loss
from swarmd.store import Created, Deleted, ReadTx, Select, Store, Watcher, WriteTx
from workers.manager.common import slots
from workers.manager.dispatcher.heartbeats import Deadlines
from workers.manager.dispatcher.serving_clock import ServingClock

_RETRY_SECONDS: Final = 1.0

log = get_logger(__name__)


class Leases:
    """The leader's lease timers, by task ID."""

    def __init__(self, store: Store, clock: Clock, serving_clock: ServingClock) -> None:
        self._store = store
        self._clock = clock
        self._deadlines = Deadlines(clock, serving_clock)
        self._held: dict[str, Lease] = {}
        self._expired: set[str] = set()  # no longer renewed, but not yet deleted from the store

    async def run(self) -> None:
        """Expire leases until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._expire())
                await self._store.follow(self._follow, Select(Lease))
        finally:
            self._deadlines.clear()
            self._held.clear()
            self._expired.clear()

    async def renew(self, node_id: str, request: RenewLeasesRequest) -> RenewLeasesResponse:
        """Release, acquire and extend the leases of one node's tasks."""
        released = filter(None, map(self._held.get, set(request.released_task_ids)))
        await self._store.batch(
            [partial(_release, lease=lease) for lease in released if lease.node_id == node_id]
        )
        response = RenewLeasesResponse()
        for task_id in dict.fromkeys(request.task_ids):
            try:
                lease = await self._grant(node_id, task_id)
            except FailedPreconditionError as error:
                response.refusals[task_id] = str(error)
            else:
                response.granted_task_ids.append(task_id)
                response.seconds[task_id] = lease.seconds
        return response

    async def _grant(self, node_id: str, task_id: str) -> Lease:
        lease = self._held.get(task_id)
        if lease is None:
            build_lease(self._store.view(), node_id, task_id)  # a refusal needs no transaction
            lease = await self._store.update(partial(_acquire, node_id=node_id, task_id=task_id))
        if not self._store.lease.held:  # another leader may already be counting down
            raise NotLeaderError
        is_current = _is_stored(self._store.view(), lease) and task_id not in self._expired
        if lease.node_id != node_id or not is_current:
            raise FailedPreconditionError("the task's lease has expired")
        self._start_timer(lease)
        return lease

    def _start_timer(self, lease: Lease) -> None:
        self._held[lease.task_id] = lease
        seconds = (lease.seconds + node_loss.KILL_SECONDS) * (1 + node_loss.MAX_CLOCK_DRIFT)
        self._deadlines.set(lease.task_id, seconds)

    async def _follow(self, watcher: Watcher) -> None:
        for lease in self._store.view().leases.find():
            self._start_timer(lease)
        async for events in watcher:
            for event in events:
                if isinstance(event, Created):  # the call that acquired it may have been cancelled
                    self._start_timer(event.object)
                elif isinstance(event, Deleted):
                    self._forget(event.object.task_id)

    def _forget(self, task_id: str) -> None:
        self._held.pop(task_id, None)
        self._deadlines.drop(task_id)
        self._expired.discard(task_id)

    async def _expire(self) -> None:
        while True:
            due = [self._held[task_id] for task_id in await self._deadlines.next_due()]
            self._expired.update(lease.task_id for lease in due)
            now = self._clock.now()
            results = await self._store.batch(
                [partial(_revoke, lease=lease, now=now) for lease in due]
            )
            for lease, result in zip(due, results, strict=True):
                if not isinstance(result, SwarmError):
                    details = fields(replica=lease.id, task=lease.task_id, node=lease.node_id)
                    log.warning("lease expired: the node has stopped the task", extra=details)
                    self._forget(lease.task_id)
                elif lease.task_id in self._held:
                    self._deadlines.set(lease.task_id, _RETRY_SECONDS)


def build_lease(tx: ReadTx, node_id: str, task_id: str) -> Lease:
    """Return the lease that the task may have now, or raise FailedPreconditionError."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or not _should_start(task, node_id):
        raise FailedPreconditionError("the task should not run on this node")
    lease_id = node_loss.lease_id(service, task)
    if holder := tx.leases.get(lease_id):
        if holder.task_id == task_id:
            return holder
        name = _describe(tx, holder.task_id, holder.node_id)
        raise FailedPreconditionError(f"waiting for {name} to stop or its lease to expire")
    # For a default lease, the orchestrators wait for the tasks that have none.
    for other in () if TaskLabel.EXCLUSIVE.read(task) else slots.of(tx, service, task):
        if other.id != task_id and node_loss.runs_without_lease(other, tx.nodes.get(other.node_id)):
            name = _describe(tx, other.id, other.node_id)
            raise FailedPreconditionError(
                f"waiting for {name} to stop, because it has no lease; if that host is"
                " powered off, remove its node"
            )
    seconds = node_loss.lease_seconds(task)
    return Lease(id=lease_id, task_id=task_id, node_id=node_id, seconds=seconds)


def _should_start(task: api.Task, node_id: str) -> bool:
    is_due = tasks.is_wanted_job(task) and task.desired_state > api.TaskState.READY
    is_here = task.node_id == node_id and tasks.is_assigned(task)
    return is_due and is_here and node_loss.lease_seconds(task) > 0


def _describe(tx: ReadTx, task_id: str, node_id: str) -> str:
    node = tx.nodes.get(node_id)
    hostname = node.description.hostname if node is not None else ""
    return f"task {task_id[:12]} on {hostname or node_id}"


def _is_stored(tx: ReadTx, lease: Lease) -> bool:
    stored = tx.leases.get(lease.id)
    return stored is not None and stored.task_id == lease.task_id


def _acquire(tx: WriteTx, node_id: str, task_id: str) -> Lease:
    lease = build_lease(tx, node_id, task_id)
    return lease if _is_stored(tx, lease) else tx.leases.create(lease)


def _release(tx: WriteTx, lease: Lease) -> None:
    """Delete a lease, but keep a job's until its result is stored, so that it is not repeated."""
    task = tx.tasks.get(lease.task_id)
    if task is None or tasks.is_terminal(task) or not TaskLabel.EXCLUSIVE.is_set(task):
        _delete(tx, lease)


def _delete(tx: WriteTx, lease: Lease) -> None:
    if _is_stored(tx, lease):
        tx.leases.delete(lease.id)


def _revoke(tx: WriteTx, lease: Lease, now: float) -> None:
    """Delete an expired lease and record that its task has stopped."""
    task = tx.tasks.get(lease.task_id)
    if _is_stored(tx, lease) and task is not None and not tasks.is_terminal(task):
        task = tx.tasks.copy(task.id)
        tasks.mark_lease_expired(task.status)
        node_loss.mark_unknown_outcome(task, task.status)
        task.status.timestamp.CopyFrom(times.timestamp(now))
        task.status.applied_at.CopyFrom(task.status.timestamp)
        tx.tasks.update(task)
    _delete(tx, lease)
