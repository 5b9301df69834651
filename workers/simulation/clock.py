"""The clock of one host: it follows the loop's time, and its wall time can be wrong."""

import asyncio
from typing import Final

START: Final = 1_700_000_000.0
START_TIMES: Final = (
    START,
    1_711_846_770.0,  # half a minute before summer time begins in Europe
    1_729_990_770.0,  # … and before it ends
)
"""When a scenario may begin."""


class SimulatedClock:
    """A `Clock` over the running loop; `step` is how far its wall time is off, in seconds."""

    def __init__(self, offset: float = 0.0) -> None:
        self.offset = offset
        self._loop = asyncio.get_running_loop()

    def now(self) -> float:
        return START + self._loop.time() + self.offset

    def monotonic(self) -> float:
        return self._loop.time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
