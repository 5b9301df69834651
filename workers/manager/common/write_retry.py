"""Retries for components that write in response to events.

A write that conflicts with another change needs no retry, because that change causes a new event.
A write that the store cannot perform, for example on a full disk or without a quorum, causes none.
"""

from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import ResourceExhaustedError, TooLargeError, UnavailableError
from workers.manager.common.ipam.address_pool import NoAddressError

log = get_logger(__name__)
_FIRST_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 10.0


def is_store_failure(result: object) -> bool:
    """Return whether a change failed for a temporary reason that is unrelated to its content."""
    is_temporary = isinstance(result, UnavailableError | ResourceExhaustedError)
    return is_temporary and not isinstance(result, TooLargeError | NoAddressError)


class WriteRetry:
    """The failed changes of one loop, and the delay before it tries again."""

    def __init__(self, loop: object, clock: Clock, rng: Random) -> None:
        self._loop = loop  # identifies it in the log
        self._clock = clock
        self._backoff = Backoff(_FIRST_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._errors: list[object] = []

    def record(
        self, results: Iterable[object], needs_retry: Callable[[object], bool] = is_store_failure
    ) -> None:
        """Remember the results of a batch that need another attempt."""
        self._errors += filter(needs_retry, results)

    async def back_off(self) -> bool:
        """Wait and return True if a failure was recorded since the last call."""
        errors, self._errors = self._errors, []
        if not errors:
            self._backoff.reset()
            return False
        seconds = self._backoff.next()
        details = fields(
            loop=self._loop, changes=len(errors), reason=errors[0], retry_seconds=seconds
        )
        log.warning("failed to commit changes; retrying", extra=details)
        await self._clock.sleep(seconds)
        return True
