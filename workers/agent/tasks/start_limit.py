"""Limit concurrent starts, so that a node stays responsive if it receives 1,000 tasks at once."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from swarmd.clock import Clock


class StartLimit:
    """A semaphore with `count` slots that expire after `seconds`.

    A slow operation, such as a large image pull or a long health check, continues after its slot
    expires and does not delay the others.
    """

    def __init__(self, count: int, seconds: float, clock: Clock) -> None:
        self._slots = asyncio.Semaphore(count)
        self._seconds = seconds
        self._clock = clock

    @contextlib.asynccontextmanager
    async def begin(self) -> AsyncIterator[None]:
        """Acquire a slot until the block exits or the slot expires."""
        await self._slots.acquire()
        timer = asyncio.ensure_future(self._clock.sleep(self._seconds))
        timer.add_done_callback(lambda _: self._slots.release())
        try:
            yield
        finally:
            timer.cancel()
