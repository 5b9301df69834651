"""Measure how long writes are interrupted when the leader fails."""

import time
from collections.abc import Callable

from bench.harness.managers import Managers
from bench.harness.writer import Writer


def time_failovers(managers: Managers, terminate: Callable[[int], None], runs: int) -> list[float]:
    """Terminate and restart the leader `runs` times, and return each outage in seconds."""
    durations = []
    for _ in range(runs):
        time.sleep(managers.settle_seconds)
        leader = managers.leader()
        writer = Writer(
            [connector for index, connector in enumerate(managers.connectors) if index != leader]
        )
        writer.start()
        writer.wait_first()
        start = time.monotonic()
        terminate(leader)
        durations.append(writer.gap_after(start))
        writer.stop()
        managers.restart(leader)
    return durations
