"""A replaceable clock for tests and simulations."""

import asyncio
import time
from typing import Protocol


class Clock(Protocol):
    """A source of time. All values are in seconds."""

    def now(self) -> float:
        """Return the Unix time, for display and for timestamps that other hosts read."""

    def monotonic(self) -> float:
        """Return monotonic time, for deadlines and durations."""

    async def sleep(self, seconds: float) -> None:
        """Sleep for the given time, or until cancelled."""


class SystemClock:
    """The operating system's clock."""

    def now(self) -> float:
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
