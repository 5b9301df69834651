"""Report released volumes to the dispatcher, retrying across sessions."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Final, NoReturn

from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.errors import InvalidArgumentError, NotFoundError, SwarmError, UnauthenticatedError
from workers.common.reconcile import Failures

_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 8.0
_SESSION_ERRORS: Final = (NotFoundError, InvalidArgumentError, UnauthenticatedError)


class VolumeReports:
    """The queue of released volumes. A volume may be reported more than once."""

    def __init__(self, clock: Clock, rng: Random) -> None:
        self._clock = clock
        self._rng = rng
        self._unsent: dict[str, None] = {}
        self._wake = asyncio.Event()

    def add(self, volume_id: str) -> None:
        """Queue a report that the volume was released."""
        self._unsent[volume_id] = None
        self._wake.set()

    def drop(self, volume_id: str) -> None:
        """Remove the volume's pending report, if any."""
        self._unsent.pop(volume_id, None)

    async def run(self, send: Callable[[Sequence[str]], Awaitable[None]]) -> NoReturn:
        """Send reports for one session, until cancelled or a session error is raised."""
        backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng)
        with Failures("report volumes", self._clock) as failures:
            while True:
                while not self._unsent:
                    failures.clear()
                    self._wake.clear()
                    await self._wake.wait()
                batch = list(self._unsent)
                try:
                    await send(batch)
                except _SESSION_ERRORS:
                    raise
                except SwarmError as error:
                    failures.add(error)
                    await self._clock.sleep(backoff.next())
                else:
                    backoff.reset()
                    for volume_id in batch:
                        self.drop(volume_id)
