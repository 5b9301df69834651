"""Report the latest status of each task to the dispatcher.

Only one request is in flight at a time, and changes made meanwhile go into the next. Batches thus
grow under load without adding latency when idle. Each new session receives all statuses again.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import islice
from random import Random
from typing import Final

from swarmd import api
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import (
    InvalidArgumentError,
    NotFoundError,
    PermissionDeniedError,
    ResourceExhaustedError,
    SwarmError,
    UnauthenticatedError,
)
from workers.common.reconcile import Failures

log = get_logger(__name__)

Update = api.UpdateTaskStatusRequest.TaskStatusUpdate
Send = Callable[[Sequence[Update]], Awaitable[None]]

MAX_BATCH_SIZE: Final = 1024
_PASSING_SECONDS: Final = 0.5
_TIMER_SECONDS: Final = 0.05  # States that are due this close together share a request.
_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 8.0
# These errors mean that the session is invalid, so retrying within it is pointless.
_SESSION_ERRORS: Final = (NotFoundError, InvalidArgumentError, UnauthenticatedError)


class Reporter:
    """The latest status of every task, and the queue of those not yet reported."""

    def __init__(self, clock: Clock, rng: Random) -> None:
        self._clock = clock
        self._failures = Failures("report task states", clock)
        self._rng = rng
        self._latest: dict[str, api.TaskStatus] = {}
        self._unsent: dict[str, None] = {}  # Used as an ordered set.
        self._held: dict[str, float] = {}  # When to send each passing state, earliest first.
        self._unacknowledged: set[str] = set()
        self._progress = asyncio.Event()
        self._wake = asyncio.Event()
        self._batch_size = MAX_BATCH_SIZE

    def update(self, task_id: str, status: api.TaskStatus, *, is_passing: bool = False) -> None:
        """Queue a status, unless it is unchanged or has an earlier state than the current one.

        A status that `is_passing` is sent only if no other replaces it soon.
        """
        known = self._latest.get(task_id)
        if known is not None and (known.state > status.state or known == status):
            return
        self._latest[task_id] = status
        self._held.pop(task_id, None)
        if is_passing:
            self._held[task_id] = self._clock.monotonic() + _PASSING_SECONDS
        else:
            self._unsent[task_id] = None
        self._unacknowledged.add(task_id)
        self._wake.set()

    def discard(self, task_id: str) -> None:
        """Discard the status of a task that was unassigned or is about to be restarted."""
        self._latest.pop(task_id, None)
        self._unsent.pop(task_id, None)
        self._held.pop(task_id, None)
        self._acknowledge([task_id])

    def is_acknowledged(self, task_id: str) -> bool:
        """Return whether a dispatcher has received the task's newest status."""
        return task_id not in self._unacknowledged

    async def wait_acknowledged(self) -> None:
        """Wait until a dispatcher has received every status."""
        while self._unacknowledged:
            self._progress.clear()
            await self._progress.wait()

    def _acknowledge(self, task_ids: list[str]) -> None:
        self._unacknowledged -= set(task_ids).difference(self._unsent).difference(self._held)
        self._progress.set()

    async def run(self, send: Send) -> None:
        """Send all statuses and then each change, until cancelled.

        Raise the error from `send` if the dispatcher no longer accepts the session.
        """
        backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng)
        self._unsent, self._held = dict.fromkeys(self._latest), {}
        self._batch_size = MAX_BATCH_SIZE
        with self._failures:
            while True:
                seconds = self._release_held()
                if not self._unsent:
                    self._failures.clear()
                    self._wake.clear()
                    await wait_event(self._wake, self._clock, seconds)
                elif await self._report(send):
                    backoff.reset()
                    self._failures.clear()
                else:
                    await self._clock.sleep(backoff.next())

    def _release_held(self) -> float | None:
        """Queue the passing states that have lasted, and return the time until the next one has."""
        while self._held:
            task_id, due = next(iter(self._held.items()))
            if (seconds := due - self._clock.monotonic()) > _TIMER_SECONDS:
                return seconds
            del self._held[task_id]
            self._unsent[task_id] = None
        return None

    async def _report(self, send: Send) -> bool:
        """Send one batch. Return False if the caller should back off before the next."""
        batch = list(islice(self._unsent, self._batch_size))
        for task_id in batch:
            del self._unsent[task_id]
        try:
            await send([Update(task_id=task_id, status=self._latest[task_id]) for task_id in batch])
        except _SESSION_ERRORS:
            raise
        except (PermissionDeniedError, ResourceExhaustedError) as error:
            return self._shrink(batch, error)
        except SwarmError as error:
            self._failures.add(error)
            self._requeue(batch)
            return False
        self._acknowledge(batch)
        self._batch_size = min(MAX_BATCH_SIZE, 2 * self._batch_size)
        return True

    def _shrink(self, batch: list[str], error: SwarmError) -> bool:
        """Halve a rejected batch to isolate the task that caused the rejection."""
        if len(batch) > 1:
            self._requeue(batch)
            self._batch_size = len(batch) // 2
            return True
        if isinstance(error, PermissionDeniedError):
            task_id = batch[0]
            log.warning("manager rejected a task's state", extra=fields(task=task_id, reason=error))
            self._acknowledge(batch)
            return True
        self._failures.add(error)
        self._requeue(batch)
        return False

    def _requeue(self, batch: list[str]) -> None:
        """Move tasks back to the front of the queue, unless they have been discarded."""
        requeued = dict.fromkeys(task_id for task_id in batch if task_id in self._latest)
        self._unsent = requeued | self._unsent
