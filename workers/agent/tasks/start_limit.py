"""Limit concurrent starts, so that a node stays responsive if it receives 1,000 tasks at once."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from weakref import WeakValueDictionary

from swarmd.clock import Clock
from swarmd.concurrency import background


class StartLimit:
    """A semaphore with `count` slots that expire after `seconds`.

    A slow operation, such as a large image pull or a long health check, continues after its slot
    expires. One service gets at most three quarters of the slots, so it delays no other.
    """

    def __init__(self, count: int, seconds: float, clock: Clock) -> None:
        self._slots = asyncio.Semaphore(count)
        self._share = max(1, count * 3 // 4)
        self._services: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._seconds = seconds
        self._clock = clock

    @contextlib.asynccontextmanager
    async def begin(self, service_id: str) -> AsyncIterator[None]:
        """Acquire a slot until the block exits or the slot expires."""
        share = self._services.setdefault(service_id, asyncio.Semaphore(self._share))
        with contextlib.ExitStack() as held:
            for semaphore in (share, self._slots):
                await semaphore.acquire()
                held.callback(semaphore.release)
            async with background(self._expire(held)):
                yield

    async def _expire(self, held: contextlib.ExitStack) -> None:
        await self._clock.sleep(self._seconds)
        held.close()
