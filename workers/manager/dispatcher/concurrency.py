"""A limit on the number of streams that do work in one event loop iteration.

All ready tasks run in the same iteration, and incoming heartbeats wait until it ends. If a thousand
nodes request assignments at once, most are therefore deferred to later iterations.
"""

import asyncio
from typing import Final

MAX_PER_ITERATION: Final = 4  # each unit of work takes about a millisecond


class ConcurrencyLimit:
    """An async context manager that wraps one unit of synchronous work."""

    def __init__(self, limit: int = MAX_PER_ITERATION) -> None:
        self._semaphore = asyncio.Semaphore(limit)

    async def __aenter__(self) -> None:
        await self._semaphore.acquire()

    async def __aexit__(self, *_: object) -> None:
        try:
            await asyncio.sleep(0)  # hold the slot until the next iteration
        finally:
            self._semaphore.release()
