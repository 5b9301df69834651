"""Rejects tasks that may not stay where they are; the enforcers share this.

REJECTED is an observed state, and the desired state stays as it is: the orchestrators restart the
task elsewhere, by its restart policy.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random

from swarmd import api
from swarmd.api import times
from swarmd.backoff import Backoff
from swarmd.clock import Clock
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.store import Store, WriteTx

log = get_logger(__name__)


class Rejections:
    """Rejects tasks for one reason, which their status then gives."""

    def __init__(
        self, store: Store, clock: Clock, rng: Random, *, message: str, reason: str
    ) -> None:
        self._store = store
        self._clock = clock
        self._backoff = Backoff(0.1, 10.0, rng)
        self._message = message
        self._reason = reason

    async def reject(self, find: Callable[[], Awaitable[Sequence[str]]]) -> None:
        """Reject the tasks whose IDs `find` returns; ask it again while the store refuses any."""
        while refused := await self._try(await find()):
            seconds = self._backoff.next()
            details = fields(tasks=len(refused), reason=refused[0], retry_seconds=seconds)
            log.warning("cannot reject tasks yet", extra=details)
            await self._clock.sleep(seconds)
        self._backoff.reset()

    async def _try(self, task_ids: Sequence[str]) -> list[SwarmError]:
        now = self._clock.now()
        changes = [partial(self._reject, task_id=task_id, now=now) for task_id in task_ids]
        results = await self._store.batch(changes) if changes else []
        return [result for result in results if isinstance(result, SwarmError)]

    def _reject(self, tx: WriteTx, task_id: str, now: float) -> None:
        task = tx.tasks.get(task_id)
        if task is None or not should_run(task):
            return
        own = tx.tasks.copy(task_id)
        own.status.state = api.TaskState.REJECTED
        own.status.message = self._message
        own.status.err = self._reason
        own.status.timestamp.CopyFrom(times.timestamp(now))
        own.status.ClearField("applied_at")  # it belongs to the state before
        tx.tasks.update(own)


def should_run(task: api.Task) -> bool:
    """Whether the task has neither ended nor been told to end."""
    wanted = api.TaskState.ASSIGNED <= task.desired_state <= api.TaskState.COMPLETE
    return wanted and task.status.state < api.TaskState.COMPLETE
