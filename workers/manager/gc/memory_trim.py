"""Returns memory to the host after a burst, because the C library keeps what was freed.

A thousand large requests can leave a gigabyte with a manager that needs sixty megabytes. Returning
it blocks for a moment per gigabyte, so this waits for a quiet time.
"""

import asyncio
import ctypes
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from swarmd.clock import Clock
from swarmd.logs import fields, get_logger

log = get_logger(__name__)

_LOOK_SECONDS: Final = 5.0
_WORTH_IT: Final = 64 << 20
_LITTLE: Final = 8 << 20
_CALM: Final = 0.2  # of one processor
_MEBIBYTE: Final = 1 << 20


def should_trim(resident: int, least: int, busy: float) -> bool:
    """Much more is in use than was before, and little goes on (pure)."""
    return resident - least > _WORTH_IT and busy < _CALM


class MemoryTrimmer:
    """Looks after this process; with a C library that has no such call, it does nothing."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def run(self) -> None:
        trim = _trim()
        least, worked = _resident(), time.process_time()
        while trim is not None:
            await self._clock.sleep(_LOOK_SECONDS)
            resident, before, worked = _resident(), worked, time.process_time()
            least = min(least, resident)
            if should_trim(resident, least, (worked - before) / _LOOK_SECONDS):
                await asyncio.to_thread(trim)
                given = resident - _resident()
                log.debug(
                    "returned unused memory to the system",
                    extra=fields(mebibytes=given // _MEBIBYTE),
                )
                if given < _LITTLE:  # what is left is in use
                    least = resident


def _trim() -> Callable[[], object] | None:
    """glibc's malloc_trim; musl has none, and keeps less."""
    try:
        call = ctypes.CDLL(None).malloc_trim
    except (OSError, AttributeError):
        return None
    return lambda: call(0)


def _resident() -> int:
    """Bytes of memory that this process takes of the host."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")
