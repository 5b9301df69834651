"""Exponential backoff with jitter."""

from dataclasses import dataclass, field
from random import Random


@dataclass(slots=True)
class Backoff:
    """Retry delays in seconds, starting at `first` and growing by `factor` up to `ceiling`.

    Jitter reduces each delay by up to half, so that clients do not all retry at once.
    """

    first: float
    ceiling: float
    random: Random
    factor: float = 2.0
    failures: int = field(default=0, init=False)

    def next(self) -> float:
        """Record a failure and return the next delay."""
        # Limit the exponent to avoid an overflow. The ceiling is reached much earlier.
        delay = min(self.ceiling, self.first * self.factor ** min(self.failures, 64))
        self.failures += 1
        return delay * self.random.uniform(0.5, 1.0)

    def reset(self) -> None:
        """Return to the initial delay after a success."""
        self.failures = 0
