"""Release of freed memory to the operating system, which the C library otherwise retains.

A thousand large requests can leave a 60 MB manager holding a gigabyte. Trimming blocks briefly for
each gigabyte, so it only runs while the process is idle.
"""

import asyncio
import contextlib
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import sleep_aligned
from swarmd.common.logs import fields, get_logger
from swarmd.system.libc import LIBC

log = get_logger(__name__)

_POLL_SECONDS: Final = 10.0
_MIN_GROWTH_BYTES: Final = 4 << 20
_MIN_RELEASED_BYTES: Final = 1 << 20
_MAX_CPU_LOAD: Final = 0.2  # fraction of one CPU
_MEBIBYTE: Final = 1 << 20


def should_trim(resident: int, baseline: int, cpu_load: float) -> bool:
    """Return whether memory use has grown substantially and the process is idle."""
    return resident - baseline > _MIN_GROWTH_BYTES and cpu_load < _MAX_CPU_LOAD


class MemoryTrimmer:
    """Calls malloc_trim, if the C library provides it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def run(self) -> None:
        trim = getattr(LIBC, "malloc_trim", None)  # musl lacks it, but also retains less memory
        while trim is not None:
            with contextlib.suppress(OSError, RuntimeError):  # Out of descriptors or threads.
                await self._trim_when_idle(trim)
            await self._clock.sleep(_POLL_SECONDS)

    async def _trim_when_idle(self, trim: Callable[[int], int]) -> None:
        baseline, cpu_time = _resident_bytes(), time.process_time()
        while True:
            await sleep_aligned(self._clock, _POLL_SECONDS)
            resident, before, cpu_time = _resident_bytes(), cpu_time, time.process_time()
            baseline = min(baseline, resident)
            if should_trim(resident, baseline, (cpu_time - before) / _POLL_SECONDS):
                await asyncio.to_thread(trim, 0)
                released = resident - _resident_bytes()
                log.debug(
                    "returned unused memory to the system",
                    extra=fields(mebibytes=released // _MEBIBYTE),
                )
                if released < _MIN_RELEASED_BYTES:  # the rest is really in use
                    baseline = resident


def _resident_bytes() -> int:
    """Return the resident set size of this process."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")
