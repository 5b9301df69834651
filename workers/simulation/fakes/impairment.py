"""The injected condition of a component that the agent calls."""

import asyncio
import math
from enum import StrEnum
from random import Random
from typing import Final

from swarmd.common.concurrency import Watched

_SECONDS: Final = 0.002
_SLOW_SECONDS: Final = 0.5
_FAILURE_RATE: Final = 0.5


class Mode(StrEnum):
    WORKING = "working"
    SLOW = "slow"
    FAILING = "failing"
    HUNG = "hung"


class Impairment(Watched[Mode]):
    """Decides how long each call takes, and whether it fails."""

    def __init__(self, rng: Random) -> None:
        super().__init__(Mode.WORKING)
        self._rng = rng
        self._changed_at = -math.inf

    def set(self, value: Mode) -> None:
        self._changed_at = asyncio.get_running_loop().time()
        super().set(value)

    def last_active(self) -> float:
        """Return the time until which the component was impaired."""
        return self._changed_at if self.value is Mode.WORKING else math.inf

    async def delay(self) -> None:
        limit = _SLOW_SECONDS if self.value is Mode.SLOW else _SECONDS
        await asyncio.sleep(self._rng.uniform(0, limit))
        await self.wait_until(lambda: self.value is not Mode.HUNG)

    def should_fail(self) -> bool:
        return self.value is Mode.FAILING and self._rng.random() < _FAILURE_RATE
