"""Task rejection, shared by the enforcers.

Only the observed state is set to REJECTED. The desired state is unchanged, so the orchestrators
replace the task according to its restart policy.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random

from swarmd import api
from swarmd.api import times
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.store import Store, WriteTx

log = get_logger(__name__)


class Rejections:
    """A helper that rejects tasks with a fixed status message and reason."""

    def __init__(
        self, store: Store, clock: Clock, rng: Random, *, message: str, reason: str
    ) -> None:
        self._store = store
        self._clock = clock
        self._backoff = Backoff(0.1, 10.0, rng)
        self._message = message
        self._reason = reason

    async def reject(self, find: Callable[[], Awaitable[Sequence[str]]]) -> None:
        """Reject the tasks whose IDs `find` returns, calling it again after a failed write."""
        while errors := await self._reject_batch(await find()):
            seconds = self._backoff.next()
            details = fields(tasks=len(errors), reason=errors[0], retry_seconds=seconds)
            log.warning("failed to reject tasks; retrying", extra=details)
            await self._clock.sleep(seconds)
        self._backoff.reset()

    async def _reject_batch(self, task_ids: Sequence[str]) -> list[SwarmError]:
        now = self._clock.now()
        changes = [partial(self._reject, task_id=task_id, now=now) for task_id in task_ids]
        results = await self._store.batch(changes) if changes else []
        return [result for result in results if isinstance(result, SwarmError)]

    def _reject(self, tx: WriteTx, task_id: str, now: float) -> None:
        task = tx.tasks.get(task_id)
        if task is None or not should_run(task):
            return
        updated = tx.tasks.copy(task_id)
        updated.status.state = api.TaskState.REJECTED
        updated.status.message = self._message
        updated.status.err = self._reason
        updated.status.timestamp.CopyFrom(times.timestamp(now))
        updated.status.ClearField("applied_at")  # it refers to the previous state
        tx.tasks.update(updated)


def should_run(task: api.Task) -> bool:
    """Return whether the task is neither finished nor being shut down."""
    is_desired = api.TaskState.ASSIGNED <= task.desired_state <= api.TaskState.COMPLETE
    return is_desired and task.status.state < api.TaskState.COMPLETE
