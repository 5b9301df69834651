"""A clock that only advances while the manager can serve its agents.

Heartbeat deadlines use this clock, so a stalled manager does not mark healthy nodes as down. It
pauses while the event loop is delayed, and pending calls are handled before any deadline expires.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger

POLL_SECONDS: Final = 0.5
MAX_DELAY_SECONDS: Final = 0.5  # shorter delays are normal on a busy host
_DRAIN_ITERATIONS: Final = 3  # finish this iteration, read the sockets, run the handlers

log = get_logger(__name__)
DrainCalls = Callable[[], Awaitable[None]]


async def no_pending_calls() -> None:
    """Do nothing. This is for dispatchers that are called in-process."""


async def drain_pending_calls() -> None:
    """Yield to the event loop until the server has dispatched the calls that have arrived."""
    for _ in range(_DRAIN_ITERATIONS):
        await asyncio.sleep(0)


class ServingClock:
    """A monotonic clock without stalls.

    `drain_calls` waits until pending calls are handled, and `interval` returns the seconds between
    checks for a stall.
    """

    def __init__(
        self,
        clock: Clock,
        drain_calls: DrainCalls = no_pending_calls,
        interval: Callable[[], float] = lambda: POLL_SECONDS,
    ) -> None:
        self._interval = interval
        self._drain_calls = drain_calls
        self._clock = clock
        self._stalled = 0.0

    def now(self) -> float:
        """Return the monotonic time minus the time spent stalled."""
        return self._clock.monotonic() - self._stalled

    async def run(self) -> None:
        """Measure event loop delays until cancelled."""
        while True:
            start, interval = self._clock.monotonic(), self._interval()
            await self._clock.sleep(interval)
            self._record_stall(self._clock.monotonic() - start - interval, "event loop stalled")

    async def catch_up(self) -> bool:
        """Handle pending calls. Returns False if that was too slow to expire deadlines safely."""
        start = self._clock.monotonic()
        await self._drain_calls()
        elapsed = self._clock.monotonic() - start
        # Double the delay, because an agent backs off after its call times out.
        return not self._record_stall(2 * elapsed, "calls were queued")

    def _record_stall(self, seconds: float, reason: str) -> bool:
        """Exclude a delay from the clock if it is significant, and return whether it was."""
        if seconds <= MAX_DELAY_SECONDS:
            return False
        self._stalled += seconds
        log.warning(
            "heartbeat processing was delayed: extending node deadlines",
            extra=fields(seconds=round(seconds, 1), reason=reason),
        )
        return True
