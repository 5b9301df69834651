"""Detection of system clock jumps, which affect certificates but not timers."""

from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger

log = get_logger(__name__)
_POLL_SECONDS: Final = 2.0
_JUMP_SECONDS: Final = 1.0


class ClockJumpMonitor:
    """A component that compares the wall clock with the monotonic clock."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def run(self) -> None:
        """Log clock jumps until cancelled."""
        previous = self._clock_offset()
        while True:
            await self._clock.sleep(_POLL_SECONDS)
            offset = self._clock_offset()
            if abs(offset - previous) >= _JUMP_SECONDS:
                message = (
                    "system clock jumped: it was set, or the host was suspended. Check the time,"
                    " because connections between hosts depend on it"
                )
                log.warning(message, extra=fields(seconds=round(offset - previous)))
            previous = offset

    def _clock_offset(self) -> float:
        return self._clock.now() - self._clock.monotonic()
