"""A limit on how many streams work in one pass of the event loop.

All tasks that are ready run in one pass, and a heartbeat that arrives meanwhile waits for its end.
So when a thousand nodes ask for work at once, most of them wait for a later pass.
"""

import asyncio
from typing import Final

MAX_PER_ITERATION: Final = 4  # pieces of work, each about a millisecond long


class ConcurrencyLimit:
    """Put `async with limit:` around one piece of work that awaits nothing itself."""

    def __init__(self, most: int = MAX_PER_ITERATION) -> None:
        self._places = asyncio.Semaphore(most)

    async def __aenter__(self) -> None:
        await self._places.acquire()

    async def __aexit__(self, *_: object) -> None:
        try:
            await asyncio.sleep(0)  # the place is free again in the next pass
        finally:
            self._places.release()
