"""The restart policy for subprocesses.

A failed start is an exit before Ready, and an early exit is one within `settled_seconds` after
Ready. A subprocess that was ready restarts immediately the first time, and with backoff after that.
Too many consecutive failures stop the node, leaving recovery to its process manager, unless the
node has tasks: the agent supervises them without a manager, and the manager reports a failing
agent.
"""

from dataclasses import dataclass
from random import Random

from swarmd.common.backoff import Backoff


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Supervision timeouts and retry limits, with their production defaults."""

    start_seconds: float = 30.0  # until the first heartbeat, including imports
    alive_seconds: float = 7.0  # between later heartbeats
    alive_period_seconds: float = 2.0  # at most a third of `alive_seconds`
    orphan_seconds: float = 4.0  # to stop after the parent has exited
    parent_seconds: float = 0.0  # until a subprocess kills a hung parent; 0 means never
    settled_seconds: float = 10.0  # the uptime after which an exit is not early
    failed_starts: int = 5
    short_lives: int = 10  # the maximum number of consecutive early exits
    first_backoff_seconds: float = 0.2
    longest_backoff_seconds: float = 30.0


class RestartTracker:
    """The failure counts and backoff of one subprocess."""

    def __init__(self, limits: Limits, rng: Random) -> None:
        self._limits = limits
        self._backoff = Backoff(limits.first_backoff_seconds, limits.longest_backoff_seconds, rng)
        self._failed_starts = 0
        self._early_exits = 0

    @property
    def is_failing(self) -> bool:
        """Whether the last exit was one of many in a row."""
        return self._failed_starts + self._early_exits >= self._limits.failed_starts

    def after_failed_start(self) -> float | None:
        """Return the delay after a failed start, or None to give up."""
        self._failed_starts += 1
        if self._failed_starts >= self._limits.failed_starts:
            return None
        return self._backoff.next()

    def after_transient_error(self) -> float:
        """Return the delay after an error such as a full disk, which is retried indefinitely."""
        return self._backoff.next()

    def after_optional_exit(self, ready_seconds: float | None) -> float:
        """Return the delay for an optional subprocess, which is retried indefinitely."""
        if ready_seconds is not None and ready_seconds >= self._limits.settled_seconds:
            self._backoff.reset()
        return self._backoff.next()

    def after_exit(self, ready_seconds: float) -> float | None:
        """Return the delay for a subprocess that was ready, or None to give up."""
        self._failed_starts = 0
        if ready_seconds >= self._limits.settled_seconds:
            self._early_exits = 0
            self._backoff.reset()
        self._early_exits += 1
        if self._early_exits >= self._limits.short_lives:
            return None
        return 0.0 if self._early_exits == 1 else self._backoff.next()
