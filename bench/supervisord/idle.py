"""Measure the memory, the wake-ups and the CPU time of idle processes."""

import time
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final, NamedTuple

SETTLE_SECONDS: Final = 70  # The fork server exits after a minute.


class IdleCost(NamedTuple):
    """A process's share of anonymous memory, and the usage of all its threads."""

    mebibytes: float
    wakeups_per_second: float
    cpu_percent: float


def measure_idle(pids: Collection[int], seconds: float) -> Mapping[int, IdleCost]:
    """Watch the processes for `seconds`."""
    before = {pid: _thread_usage(pid) for pid in pids}
    time.sleep(seconds)
    costs = {}
    for pid, earlier in before.items():
        wakeups, cpu_seconds = 0, 0.0
        for thread, (count, cpu) in _thread_usage(pid).items():
            earlier_count, earlier_cpu = earlier.get(thread, (0, 0.0))
            wakeups += count - earlier_count
            cpu_seconds += cpu - earlier_cpu
        costs[pid] = IdleCost(_memory(pid), wakeups / seconds, 100 * cpu_seconds / seconds)
    return costs


def _thread_usage(pid: int) -> dict[str, tuple[int, float]]:
    """Return the number of wake-ups and the CPU seconds of each thread."""
    usage = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        wakeups = (
            (thread / "status").read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0]
        )
        nanoseconds = (thread / "schedstat").read_text().split()[0]
        usage[thread.name] = int(wakeups), int(nanoseconds) / 1e9
    return usage


def _memory(pid: int) -> float:
    sizes = Path(f"/proc/{pid}/smaps_rollup").read_text()
    return int(sizes.partition("Pss_Anon:")[2].split()[0]) / 1024
