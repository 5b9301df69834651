"""Limit concurrent starts, so that a node stays responsive if it receives 1,000 tasks at once."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator
from weakref import WeakValueDictionary

from swarmd.common.clock import Clock
from swarmd.common.concurrency import background
from workers.agent.tasks.task_steps import Call


class StartLimit:
    """A semaphore with `count` slots that expire after `seconds`.

    A slow operation, such as a large image pull or a long health check, continues after its slot
    expires. One service gets at most three quarters of the slots, so it delays no other. Each
    kind of operation has its own slots, so that no start waits for the preparation of other tasks.
    """

    def __init__(self, count: int, seconds: float, clock: Clock) -> None:
        self._slots: defaultdict[Call, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(count)
        )
        self._share = max(1, count * 3 // 4)
        self._services = WeakValueDictionary[tuple[str, Call], asyncio.Semaphore]()
        self._seconds = seconds
        self._clock = clock

    @contextlib.asynccontextmanager
    async def begin(self, service_id: str, call: Call) -> AsyncIterator[None]:
        """Acquire a slot until the block exits or the slot expires."""
        share = self._services.setdefault((service_id, call), asyncio.Semaphore(self._share))
        with contextlib.ExitStack() as held:
            for semaphore in (share, self._slots[call]):
                await semaphore.acquire()
                held.callback(semaphore.release)
            async with background(self._expire(held)):
                yield

    async def _expire(self, held: contextlib.ExitStack) -> None:
        await self._clock.sleep(self._seconds)
        held.close()
