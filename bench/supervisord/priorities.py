"""Compare the manager's CPU time for programs with one priority and with several."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Final

import click
import psutil

from bench.harness.daemon import daemon
from bench.supervisord.managers import SLEEP, Program, Supervisord, cpu_seconds

_SIZES: Final = (200, 1000)
_LEVELS: Final = (1, 2, 10)


def compare_priorities() -> None:
    for count in _SIZES:
        results = {levels: dict(_measure(count, levels)) for levels in _LEVELS}
        for case, single in results[1].items():
            others = (
                f"{levels}: {results[levels][case]:.2f} s ({results[levels][case] / single:.2f})"
                for levels in _LEVELS[1:]
            )
            click.echo(f"{count} programs, {case}: 1 priority: {single:.2f} s, {', '.join(others)}")
    click.echo(f"Load: {os.getloadavg()[0]:.1f}")


def _measure(count: int, levels: int) -> Iterator[tuple[str, float]]:
    with tempfile.TemporaryDirectory() as directory, daemon() as node:
        node.start()
        site, state = Supervisord(Path(directory)), f"--state-dir={node.state_dir.root}"
        site.write(
            *(
                Program(
                    f"app{n}", f"exec {SLEEP} {n % levels}s", settings=[f"priority={n % levels}"]
                )
                for n in range(count)
            )
        )
        manager = node.child("manager")["pid"]
        for case, command in (
            ("deploy", ("swarmd", "deploy", state, site.file)),
            ("supervisorctl restart all", ("supervisorctl", "-c", site.file, "restart", "all")),
            ("swarmd restart all", ("swarmd", "restart", state, "all")),
        ):
            before = cpu_seconds([manager])
            executable = Path(sys.executable).with_name(command[0])
            subprocess.run([executable, *command[1:]], check=True, capture_output=True)
            yield case, cpu_seconds([manager]) - before
            _check_order(case, count)


def _check_order(case: str, count: int) -> None:
    """Report a program that was forked before one with a lower priority."""
    processes = (item.info for item in psutil.process_iter(["cmdline", "create_time"]))
    starts = sorted(
        (info["create_time"], int(info["cmdline"][2].removesuffix("s")))
        for info in processes
        if " ".join((info["cmdline"] or ())[:-1]) == SLEEP
    )
    if len(starts) != count or any(first[1] > second[1] for first, second in pairwise(starts)):
        click.echo(f"{case}: {len(starts)} of {count} programs run, or their order is wrong")
