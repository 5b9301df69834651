"""Measure the time that a process loses to a slow host, which no timeout should count.

A process that waits for a CPU or for its pages is charged only the CPU time that it gets. One that
spins therefore still uses up its timeout, and so does one that is blocked or stopped.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

from swarmd.system.processes import proc_stat

LostSeconds = Callable[[float], float]
"""Receive the length of an interval that ends now, and return the part that the process lost."""
_TICKS: Final = os.sysconf("SC_CLK_TCK")
_SAMPLE_SECONDS: Final = 1.0


def measure(pid: int) -> LostSeconds:
    """Begin an interval."""
    cpu_before, faults_before = _counters(pid)

    def lost_seconds(elapsed: float) -> float:
        cpu, faults = _counters(pid)
        is_working = faults > faults_before or _is_runnable(pid)
        return max(0.0, elapsed - abs(cpu - cpu_before)) if is_working else 0.0

    return lost_seconds


async def expire(pid: int, seconds: float) -> NoReturn:
    """Raise TimeoutError once the process has had this much time."""
    step = min(seconds, _SAMPLE_SECONDS)
    while seconds > 0:
        lost_seconds = measure(pid)
        await asyncio.sleep(step)
        seconds -= step - lost_seconds(step)
    raise TimeoutError(f"process {pid} is not responding")


def _counters(pid: int) -> tuple[float, int]:
    """Return the CPU seconds, and the number of page faults that needed the disk."""
    try:
        values = proc_stat.read(pid)
    except OSError:
        return 0.0, 0
    return (int(values[11]) + int(values[12])) / _TICKS, int(values[9])


def _is_runnable(pid: int) -> bool:
    """Check all threads, because the main one may be waiting for the interpreter lock."""
    threads = Path(f"/proc/{pid}/task")
    with contextlib.suppress(OSError):
        return any(proc_stat.read(path.name, threads)[0] == b"R" for path in threads.iterdir())
    return False
