"""A simulated host clock that follows the event loop's time."""

import asyncio
import math
from typing import Final

START: Final = 1_700_000_000.0
START_TIMES: Final = (
    START,
    1_711_846_770.0,  # 30 s before daylight saving time starts in Europe
    1_729_990_770.0,  # 30 s before it ends
)
"""The wall-clock times at which a scenario can start."""


class SimulatedClock:
    """A `Clock` based on the running loop, with its wall time shifted by `offset` seconds."""

    def __init__(self, offset: float = 0.0) -> None:
        self.offset = offset
        self.stepped_at = -math.inf
        self._loop = asyncio.get_running_loop()

    def step(self, seconds: float) -> None:
        self.offset += seconds
        self.stepped_at = self._loop.time()

    def now(self) -> float:
        return START + self._loop.time() + self.offset

    def monotonic(self) -> float:
        return self._loop.time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
