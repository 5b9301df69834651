"""A limit on starts: a node that gets 1,000 tasks at once stays responsive."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from swarmd.clock import Clock


class StartLimit:
    """At most `count` operations begin at a time.

    An operation that takes longer than `seconds` (a slow health check, a large image) goes on, but
    no longer counts: it must not hold up the others.
    """

    def __init__(self, count: int, seconds: float, clock: Clock) -> None:
        self._free = asyncio.Semaphore(count)
        self._seconds = seconds
        self._clock = clock

    @contextlib.asynccontextmanager
    async def begin(self) -> AsyncIterator[None]:
        """Wait until this operation may begin, and count it while the block runs."""
        await self._free.acquire()
        timer = asyncio.ensure_future(self._clock.sleep(self._seconds))
        timer.add_done_callback(lambda _: self._free.release())
        try:
            yield
        finally:
            timer.cancel()
