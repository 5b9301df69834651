"""Counts the time in which this manager was able to take its agents' calls.

A node is down when it was silent, not when the manager did not listen. So deadlines are counted in
this time: it stands still while the event loop is late, and no node is judged before all calls that
have arrived are handled.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from swarmd.clock import Clock
from swarmd.logs import fields, get_logger

POLL_SECONDS: Final = 0.5
MAX_DELAY_SECONDS: Final = 0.5  # less is what a busy host does to anybody
_TURNS_TO_A_HANDLER: Final = 3  # to end this one, to read the sockets, to run the calls' tasks

log = get_logger(__name__)
DrainCalls = Callable[[], Awaitable[None]]


async def no_pending_calls() -> None:
    """For a dispatcher whose calls come from the process itself."""


async def drain_pending_calls() -> None:
    """For a dispatcher behind a server, which reads every connection in each turn of the loop."""
    for _ in range(_TURNS_TO_A_HANDLER):
        await asyncio.sleep(0)


class ServingClock:
    """A clock of its own; `hear` returns once each call that came before it was asked is taken."""

    def __init__(self, clock: Clock, drain_calls: DrainCalls = no_pending_calls) -> None:
        self._hear = drain_calls
        self._clock = clock
        self._missed = 0.0

    def now(self) -> float:
        """Seconds, without those that were missed."""
        return self._clock.monotonic() - self._missed

    async def run(self) -> None:
        """Notice when the event loop is late, until cancelled."""
        while True:
            begun = self._clock.monotonic()
            await self._clock.sleep(POLL_SECONDS)
            self._miss(self._clock.monotonic() - begun - POLL_SECONDS, "the event loop was late")

    async def catch_up(self) -> bool:
        """Take each call that waits; False where that took long, and nobody is to be judged."""
        begun = self._clock.monotonic()
        await self._hear()
        took = self._clock.monotonic() - begun
        # Twice: an agent whose call timed out meanwhile pauses before the next one.
        return not self._miss(2 * took, "calls had to wait")

    def _miss(self, seconds: float, reason: str) -> bool:
        """Whether that is too long to be overlooked."""
        if seconds <= MAX_DELAY_SECONDS:
            return False
        self._missed += seconds
        log.warning(
            "heartbeats were not served: extending node deadlines",
            extra=fields(seconds=round(seconds, 1), reason=reason),
        )
        return True
