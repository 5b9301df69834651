"""Retries for components that write in response to events.

A write that conflicts with another change needs no retry, because that change causes a new event.
A write that the store cannot perform, for example on a full disk or without a quorum, causes none.
"""

from collections.abc import Iterable
from random import Random
from typing import Final

from swarmd.backoff import Backoff
from swarmd.clock import Clock
from swarmd.errors import ResourceExhaustedError, SwarmError, TooLargeError, UnavailableError
from swarmd.logs import fields, get_logger
from workers.manager.ipam.address_pool import NoAddressError

log = get_logger(__name__)
_FIRST_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 10.0


def is_store_failure(result: object) -> bool:
    """Return whether a change failed for a temporary reason that is unrelated to its content."""
    is_temporary = isinstance(result, UnavailableError | ResourceExhaustedError)
    return is_temporary and not isinstance(result, TooLargeError | NoAddressError)


class WriteRetry:
    """The store failures of one component, and the delay before it tries again."""

    def __init__(self, component: str, clock: Clock, rng: Random) -> None:
        self._component = component
        self._clock = clock
        self._backoff = Backoff(_FIRST_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._error: SwarmError | None = None

    def record(self, results: Iterable[object]) -> None:
        """Remember whether the store failed any change of a batch."""
        for result in results:
            if isinstance(result, SwarmError) and is_store_failure(result):
                self._error = result

    async def back_off(self) -> bool:
        """Wait and return True if a failure was recorded since the last call."""
        error, self._error = self._error, None
        if error is None:
            self._backoff.reset()
            return False
        seconds = self._backoff.next()
        details = fields(component=self._component, reason=error, retry_seconds=seconds)
        log.warning("failed to commit changes; retrying", extra=details)
        await self._clock.sleep(seconds)
        return True
