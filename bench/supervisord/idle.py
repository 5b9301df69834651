"""Compare the wake-ups and the CPU time of both process managers while they are idle."""

import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import click
from rich.console import Console
from rich.table import Table

from bench.supervisord.managers import describe, running_supervisord, running_swarmd, sleepers

_PROGRAMS: Final = 20
SETTLE_SECONDS: Final = 70  # The fork server exits after a minute.


def compare_idle(seconds: int, *, sandbox: bool) -> None:
    """Run both managers side by side, and print the usage of all their threads."""
    programs = sleepers(_PROGRAMS)
    with running_swarmd(sandbox=sandbox) as swarmd, running_supervisord() as plain:
        for manager in (swarmd, plain):
            manager.write(*programs)
            manager.apply()
        time.sleep(SETTLE_SECONDS)
        groups = [swarmd.pids(), plain.pids()]
        before = {pid: thread_usage(pid) for pids in groups for pid in pids}
        time.sleep(seconds)
        rates = {
            pid: _usage_rates(usage, thread_usage(pid), seconds) for pid, usage in before.items()
        }
        table = Table(
            f"load {os.getloadavg()[0]:.1f}", "wake-ups/s", "CPU", box=None, pad_edge=False
        )
        totals = [
            [sum(column) for column in zip(*(rates[pid] for pid in pids), strict=True)]
            for pids in groups
        ]
        rows = [(f"  {describe(pid)}", rates[pid]) for pid in groups[0]]
        for name, (wakeups, cpu) in (("swarmd", totals[0]), *rows, ("supervisord", totals[1])):
            table.add_row(name, f"{wakeups:.1f}", f"{cpu:.3%}")
    Console().print(table)
    ratio = totals[0][1] / totals[1][1]
    click.echo(f"CPU ratio {ratio:.1f}. Targets: 8 wake-ups a second, and a CPU ratio of 5.")


def thread_usage(pid: int) -> dict[str, tuple[int, float]]:
    """Return the number of wake-ups and the CPU seconds of each thread."""
    usage = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        wakeups = (
            (thread / "status").read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0]
        )
        nanoseconds = (thread / "schedstat").read_text().split()[0]
        usage[thread.name] = int(wakeups), int(nanoseconds) / 1e9
    return usage


def _usage_rates(
    before: Mapping[str, tuple[int, float]], after: Mapping[str, tuple[int, float]], seconds: float
) -> list[float]:
    return [
        sum(usage[column] - before.get(thread, (0, 0))[column] for thread, usage in after.items())
        / seconds
        for column in range(2)
    ]
