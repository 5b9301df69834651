"""A share of each turn of the event loop, for work that anybody on the network can cause.

A token bucket for rate limits.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import Final

_SECONDS_A_TURN: Final = 0.02


class WorkQueue:
    """Runs work in the order of its arrival, and leaves the rest for the next turn."""

    def __init__(self) -> None:
        self._queue: deque[Callable[[], None]] = deque()

    def add(self, work: Callable[[], None]) -> None:
        if not self._queue:
            asyncio.get_running_loop().call_soon(self._run)
        self._queue.append(work)

    def _run(self) -> None:
        until = time.monotonic() + _SECONDS_A_TURN
        try:
            while self._queue and time.monotonic() < until:
                self._queue.popleft()()
        finally:
            if self._queue:
                asyncio.get_running_loop().call_soon(self._run)


class TokenBucket:
    """Holds up to `burst` tokens and gains `rate` tokens per second."""

    def __init__(
        self, burst: float, rate: float, now: Callable[[], float] = time.monotonic
    ) -> None:
        self.tokens = self._burst = burst
        self._rate = rate
        self._now = now
        self._refilled_at = now()

    def spend(self, cost: float) -> bool:
        """Remove tokens and return whether there were enough. Debt is capped at one burst."""
        now = self._now()
        available = min(self._burst, self.tokens + (now - self._refilled_at) * self._rate)
        self.tokens, self._refilled_at = max(-self._burst, available - cost), now
        return available >= cost
