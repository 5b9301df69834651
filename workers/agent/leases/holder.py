"""Acquire, renew and release the leases of this node's at-most-one tasks.

A lease counts from the moment at which its request was sent, which is before the leader starts to
count. It lapses when the guard sends the stop signal, and is never renewed after that.
"""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

from grpc import aio

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.node_loss_pb2 import RenewLeasesRequest, RenewLeasesResponse
from swarmd.api.protos.node_loss_pb2_grpc import NodeLossStub
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnimplementedError
from swarmd.rpc.errors import from_rpc_error
from swarmd.rules import defaults
from swarmd.rules.lifecycle import node_loss
from workers.agent.executors.errors import (
    ExecutorError,
    NotReadyError,
    RejectedError,
    TemporaryError,
)
from workers.common.reconcile import Failures

log = get_logger(__name__)

_RENEWALS_PER_LEASE: Final = 10
_MAX_GRACE_SHARE: Final = 1 / 3
_MAX_RENEWAL_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 0.5
_CALL_SECONDS: Final = 5.0
_ANSWER_SECONDS: Final = 2.0
_GUARD_CHECK_SECONDS: Final = 1.0
_UNSUPPORTED: Final = "at-most-one needs managers that run swarmd, not Docker"


class Guard(Protocol):
    """Stops a task at its deadline even if the agent does not. Changes may raise OSError."""

    def now(self) -> float:
        """Return the time on the clock of the deadlines."""

    def deadline(self, task_id: str) -> float | None:
        """Return the deadline that an agent has set since the host booted, if any."""

    def check(self, task: api.Task) -> None:
        """Raise RejectedError if the guard would be unable to stop the task."""

    def add(self, task: api.Task, deadline: float) -> None:
        """Set the first deadline of a task."""

    def extend(self, task_id: str, deadline: float) -> float:
        """Move a deadline as far as the terms of the lease allow, and return the result."""

    def remove(self, task_id: str) -> None:
        """Remove the deadline of a task that has exited."""

    async def ensure_running(self) -> None:
        """Start the guard, unless it is running."""


def grace_seconds(task: api.Task) -> float:
    """Return how long before the end of its lease a task receives the stop signal."""
    return min(defaults.stop_grace(task.spec), _MAX_GRACE_SHARE * node_loss.min_lease_seconds(task))


@dataclass(slots=True)
class _Lease:
    """A lease that is held, or requested if it has no deadline."""

    task: api.Task
    deadline: float | None = None
    refusal: str = "waiting for a manager to grant the task's lease"

    def has_lapsed(self, now: float) -> bool:
        return self.deadline is not None and now >= self.deadline - grace_seconds(self.task)


class LeaseHolder:
    """The leases of this node. `on_granted` receives the ID of a task that may now start."""

    def __init__(
        self, guard: Guard | None, on_granted: Callable[[str], None], clock: Clock
    ) -> None:
        self._optional_guard = guard
        self._on_granted = on_granted
        self._clock = clock
        self._leases: dict[str, _Lease] = {}
        self._released: dict[str, None] = {}
        self._changed = asyncio.Event()
        self._answered = Changes()
        self._needs_guard = asyncio.Event()

    @property
    def _guard(self) -> Guard:
        if self._optional_guard is None:
            raise RejectedError("this node cannot run at-most-one tasks")
        return self._optional_guard

    def adopt(self, task: api.Task) -> None:
        """Take over a task's lease from the previous agent process."""
        if not node_loss.lease_seconds(task):
            return
        lease = self._leases[task.id] = _Lease(task, self._guard.deadline(task.id))
        if lease.deadline is not None:
            self._needs_guard.set()
        if tasks.is_terminal(task):
            self.release(task.id)
        elif lease.deadline is None and tasks.is_running(task):
            lease.deadline = 0.0
            self._set_deadline(lease, lease.deadline, is_new=True)
        elif lease.deadline is None:
            del self._leases[task.id]

    async def acquire(self, task: api.Task) -> None:
        """Return if the task may start now. Otherwise, raise ExecutorError."""
        if not node_loss.lease_seconds(task):
            return
        self._guard.check(task)
        lease = self._leases.setdefault(task.id, _Lease(task))
        if lease.deadline is None:
            self._changed.set()
            await wait_event(self._answered.next, self._clock, _ANSWER_SECONDS)
        if lease.deadline is None:
            raise NotReadyError(lease.refusal)
        try:
            await self._guard.ensure_running()
        except OSError as error:
            raise TemporaryError(f"cannot start the lease guard: {error}") from error
        if lease.has_lapsed(self._guard.now()):
            # An earlier agent may have started the task, so wait until the guard has killed it.
            remaining = max(0.0, lease.deadline - self._guard.now())
            await self._clock.sleep(remaining + node_loss.KILL_SECONDS)
            raise ExecutorError("the task's lease has expired")

    def has_lapsed(self, task_id: str) -> bool:
        """Return whether the guard has begun to stop the task."""
        lease = self._leases.get(task_id)
        return lease is not None and lease.has_lapsed(self._guard.now())

    def release(self, task_id: str) -> None:
        """Give up the lease of a task that has exited, so that its replacement can start."""
        if self._leases.pop(task_id, None) is not None:
            with contextlib.suppress(OSError):  # the guard then finds nothing to stop
                self._guard.remove(task_id)
            self._released[task_id] = None
            self._changed.set()

    async def keep_guard_running(self, on_lapsed: Callable[[str], None]) -> None:
        """Restart the guard if it exits, and report the tasks that it stops, until cancelled."""
        with Failures("start the lease guard", self._clock) as failures:
            while True:
                await self._needs_guard.wait()
                if all(lease.deadline is None for lease in self._leases.values()):
                    self._needs_guard.clear()
                    failures.clear()
                    continue
                for task_id in list(filter(self.has_lapsed, self._leases)):
                    on_lapsed(task_id)
                try:
                    await self._guard.ensure_running()
                except OSError as error:
                    failures.add(error)
                else:
                    failures.clear()
                await self._clock.sleep(_GUARD_CHECK_SECONDS)

    async def renew(self, channel: aio.Channel, session_id: str) -> None:
        """Exchange leases with the leader for the duration of a session."""
        stub = NodeLossStub(channel)
        with Failures("renew leases", self._clock, quiet=True) as failures:
            while True:
                self._changed.clear()
                seconds = None
                if self._leases or self._released:
                    if error := await self._exchange(stub, session_id):
                        failures.add(error)
                    else:
                        failures.clear()
                    seconds = _RETRY_SECONDS if error else self._renewal_seconds()
                await wait_event(self._changed, self._clock, seconds)

    async def _exchange(self, stub: NodeLossStub, session_id: str) -> SwarmError | None:
        sent_at = self._guard.now()
        request = RenewLeasesRequest(
            session_id=session_id,
            task_ids=[key for key, lease in self._leases.items() if not lease.has_lapsed(sent_at)],
            released_task_ids=self._released,
        )
        try:
            response: RenewLeasesResponse = await stub.RenewLeases(request, timeout=_CALL_SECONDS)  # type: ignore[misc]
        except aio.AioRpcError as failure:
            error = from_rpc_error(failure)
            if not isinstance(error, UnimplementedError):
                return error
            response = RenewLeasesResponse(refusals=dict.fromkeys(request.task_ids, _UNSUPPORTED))
        for task_id in request.released_task_ids:
            self._released.pop(task_id, None)
        for task_id in filter(self._leases.get, response.refusals):
            self._leases[task_id].refusal = response.refusals[task_id]
        for lease in filter(None, map(self._leases.get, response.granted_task_ids)):
            if not lease.has_lapsed(self._guard.now()):
                task = lease.task
                granted = response.seconds.get(task.id) or node_loss.min_lease_seconds(task)
                deadline = sent_at + min(granted, node_loss.lease_seconds(task))
                self._set_deadline(lease, deadline, is_new=lease.deadline is None)
        self._answered.notify()
        return None

    def _set_deadline(self, lease: _Lease, deadline: float, *, is_new: bool) -> None:
        try:
            if is_new:
                self._guard.add(lease.task, deadline)
            else:
                deadline = self._guard.extend(lease.task.id, deadline)
        except OSError as error:
            lease.refusal = f"cannot save the task's lease: {error}"
            log.warning("cannot save a lease", extra=fields(task=lease.task.id, reason=error))
            return
        lease.deadline = deadline
        if is_new:
            self._needs_guard.set()
            self._on_granted(lease.task.id)

    def _renewal_seconds(self) -> float:
        intervals = (
            _RETRY_SECONDS
            if lease.deadline is None
            else node_loss.min_lease_seconds(lease.task) / _RENEWALS_PER_LEASE
            for lease in self._leases.values()
        )
        return min((_MAX_RENEWAL_SECONDS, *intervals))
