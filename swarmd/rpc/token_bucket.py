"""A token bucket for rate limits."""

import time
from collections.abc import Callable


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
