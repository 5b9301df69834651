"""Compare the idle memory of all of swarmd's processes with supervisord's."""

import shutil
import time
from typing import Final

import click
import psutil

from bench.supervisord.idle import SETTLE_SECONDS
from bench.supervisord.managers import SLEEP, Manager, Program, running_supervisord, running_swarmd
from tests.support.paths import ROOT

_PROGRAMS: Final = 5  # as many as the example has


def compare_memory() -> None:
    """Run the one-server example, which needs its Debian packages."""
    with running_swarmd(networks=True) as node:
        shop = shutil.copytree(ROOT / "docs/examples/one-server", node.directory / "shop")
        (shop / "redis-password").write_text("password")
        node.ctl("stack", "deploy", "-c", str(shop / "compose.yml"), "shop")
        time.sleep(SETTLE_SECONDS)
        _print_sizes("swarmd", node)
    with running_supervisord() as plain:
        plain.write(Program("idle", f"exec {SLEEP}", _PROGRAMS))
        plain.apply()
        _print_sizes("supervisord", plain)


def _print_sizes(name: str, manager: Manager) -> None:
    total = 0.0
    for process in map(psutil.Process, manager.pids()):
        if process.uids().real == 0:  # The example's programs have other users.
            total += (size := process.memory_full_info().pss / 2**20)
            click.echo(f"{size:7.1f} MiB  {' '.join(process.cmdline())[-60:]}")
    click.echo(f"{total:7.1f} MiB  {name}, PSS")
