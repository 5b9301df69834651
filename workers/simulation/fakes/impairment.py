"""The injected condition of a component that the agent calls."""

import asyncio
from enum import StrEnum
from random import Random
from typing import Final

from swarmd.concurrency import Watched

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

    @property
    def is_active(self) -> bool:
        return self.value is not Mode.WORKING

    async def delay(self) -> None:
        limit = _SLOW_SECONDS if self.value is Mode.SLOW else _SECONDS
        await asyncio.sleep(self._rng.uniform(0, limit))
        await self.wait_until(lambda: self.value is not Mode.HUNG)

    def should_fail(self) -> bool:
        return self.value is Mode.FAILING and self._rng.random() < _FAILURE_RATE
