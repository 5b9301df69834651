"""Compare `swarmd status` with `supervisorctl status`, including the work of the daemons."""

import os
import statistics
import time
from collections.abc import Sequence
from typing import Final

import click

from bench.supervisord.managers import (
    Manager,
    command_cpu_seconds,
    cpu_seconds,
    running_supervisord,
    running_swarmd,
    sleepers,
)

_SIZES: Final = (20, 200)
_CALLS_PER_ROUND: Final = 5
_SETTLE_SECONDS: Final = 3


def compare_status(rounds: int) -> None:
    """Run both managers side by side, and alternate their commands."""
    for count in _SIZES:
        programs = sleepers(count)
        with running_swarmd() as node, running_supervisord() as plain:
            for manager in (node, plain):
                manager.write(*programs)
                manager.apply()
            time.sleep(_SETTLE_SECONDS)
            pids = {manager: manager.pids() for manager in (node, plain)}
            samples = [
                [_measure(*entry, count) for entry in pids.items()]
                for _ in range(rounds * _CALLS_PER_ROUND)
            ]
        for index, title in enumerate(("elapsed", "CPU", "CPU of the daemons")):
            own, peer = (
                statistics.median(pair[side][index] for pair in samples) for side in (0, 1)
            )
            click.echo(
                f"{count} programs, {title}: {1000 * own:.0f} ms,"
                f" supervisord {1000 * peer:.0f} ms: {own / peer:.2f}"
            )
    click.echo(f"Load: {os.getloadavg()[0]:.1f}")


def _measure(manager: Manager, pids: Sequence[int], count: int) -> tuple[float, float, float]:
    before, begin = _cpu_seconds(pids), time.monotonic()
    listing = manager.list_processes()
    elapsed = time.monotonic() - begin
    client, daemons = (new - old for new, old in zip(_cpu_seconds(pids), before, strict=True))
    assert listing.lower().count(" running ") == count, listing
    return elapsed, client + daemons, daemons


def _cpu_seconds(pids: Sequence[int]) -> tuple[float, float]:
    return command_cpu_seconds(), cpu_seconds(pids)
