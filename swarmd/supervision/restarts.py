"""When to start a worker again, and when to give up (pure).

A start fails when the worker ends before it said Ready. A life is short when it ends before the
worker settled. A worker that was ready is restarted at once after its first exit; one that keeps
exiting waits longer each time. A worker that exits too often in a row is given up, and the node
with it: what started swarmd takes over.
"""

from dataclasses import dataclass
from random import Random

from swarmd.backoff import Backoff


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """How patient a supervisor is; the defaults are those of production."""

    start_seconds: float = 30.0  # from the spawn to the first Alive: interpreter and imports
    alive_seconds: float = 5.0  # without an Alive, after the first
    alive_period_seconds: float = 0.5
    orphan_seconds: float = 4.0  # for a worker's stop path when the parent is gone
    stable_seconds: float = 10.0
    failed_starts: int = 5
    early_exits: int = 10
    first_backoff_seconds: float = 0.2
    max_backoff_seconds: float = 30.0


class RestartTracker:
    """Counts the ends of one worker."""

    def __init__(self, limits: Limits, rng: Random) -> None:
        self._limits = limits
        self._backoff = Backoff(limits.first_backoff_seconds, limits.max_backoff_seconds, rng)
        self._failed_starts = 0
        self._short_lives = 0

    def after_failed_start(self) -> float | None:
        """Seconds to wait before the next start; None to give up."""
        self._failed_starts += 1
        if self._failed_starts >= self._limits.failed_starts:
            return None
        return self._backoff.next()

    def after_transient_error(self) -> float:
        """The delay for a worker that waits for room on the disk; it never gives up."""
        return self._backoff.next()

    def after_optional_exit(self, ready_seconds: float | None) -> float:
        """The delay for a worker that nobody gives up, whatever it does."""
        if ready_seconds is not None and ready_seconds >= self._limits.stable_seconds:
            self._backoff.reset()
        return self._backoff.next()

    def after_exit(self, ready_seconds: float) -> float | None:
        """The delay for a worker that had been ready for `seconds`."""
        self._failed_starts = 0
        if ready_seconds >= self._limits.stable_seconds:
            self._short_lives = 0
            self._backoff.reset()
        self._short_lives += 1
        if self._short_lives >= self._limits.early_exits:
            return None
        return 0.0 if self._short_lives == 1 else self._backoff.next()
