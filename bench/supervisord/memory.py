"""Compare the idle memory of all of swarmd's processes with supervisord's."""

import time
from pathlib import Path
from typing import Final

import click

from bench.supervisord.idle import SETTLE_SECONDS
from bench.supervisord.managers import (
    Manager,
    describe,
    running_endpoint,
    running_supervisord,
    running_swarmd,
    sleepers,
)

_PROGRAMS: Final = 20


def compare_memory(scale: int) -> None:
    """Run one manager at a time, so that they share no pages."""
    programs = sleepers(_PROGRAMS * scale)
    with running_swarmd(networks=True) as node:
        node.write(*programs)
        node.apply()
        _print_sizes("swarmd", node)
    with running_endpoint(*programs, networks=True) as endpoint:
        _print_sizes("swarmd with the endpoint", endpoint)
    with running_supervisord() as plain:
        plain.write(*programs)
        plain.apply()
        _print_sizes("supervisord", plain)


def _print_sizes(name: str, manager: Manager) -> None:
    time.sleep(SETTLE_SECONDS)
    rows = [(describe(pid), *_sizes(pid)) for pid in manager.pids()]
    rows.append((name, sum(row[1] for row in rows), sum(row[2] for row in rows)))
    for title, anonymous, of_files in rows:
        click.echo(f"{anonymous:7.1f} MiB anonymous {of_files:7.1f} MiB of files  {title}")


def _sizes(pid: int) -> tuple[float, float]:
    """Return a process's shares of anonymous and file-backed memory, in MiB."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    sizes = {name: int(size) / 1024 for name, size, _ in map(str.split, lines[1:])}
    return sizes["Pss_Anon:"], sizes["Pss_File:"]
