"""Rate limiting for work that network clients can trigger."""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import Final

_TIME_SLICE_SECONDS: Final = 0.02


class WorkQueue:
    """A FIFO queue of callbacks that runs for a limited time in each event loop iteration."""

    def __init__(self) -> None:
        self._queue: deque[Callable[[], None]] = deque()

    def add(self, work: Callable[[], None]) -> None:
        if not self._queue:
            asyncio.get_running_loop().call_soon(self._run)
        self._queue.append(work)

    def _run(self) -> None:
        deadline = time.monotonic() + _TIME_SLICE_SECONDS
        try:
            while self._queue and time.monotonic() < deadline:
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
