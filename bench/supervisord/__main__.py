"""Run the rounds and print their medians."""

import compileall
import contextlib
import os
import resource
import statistics
import subprocess
from collections import defaultdict
from collections.abc import Callable, Collection
from functools import partial
from typing import Final

import click
import psutil
from rich.console import Console
from rich.table import Table

from bench.supervisord.boot import compare_boot
from bench.supervisord.cases import CASES, PIPE, Cases, Results
from bench.supervisord.endpoint import compare_endpoint
from bench.supervisord.growth import compare_growth
from bench.supervisord.health import compare_health
from bench.supervisord.idle import compare_idle
from bench.supervisord.managers import Manager, running_supervisord, running_swarmd
from bench.supervisord.memory import compare_memory
from bench.supervisord.priorities import compare_priorities
from bench.supervisord.status import compare_status
from swarmd.system.libc import LIBC
from tests.support.host.namespaces import CLONE_NEWNET
from tests.support.paths import ROOT

_DEVICES: Final = b"""\
link set lo up
link add lan0 up type veth peer lan1
link set lan1 up
address add 192.0.2.1/24 dev lan0
route add default dev lan0
"""


@click.command()
@click.option("--rounds", default=5, type=click.IntRange(1), help="Rounds to take the median of.")
@click.option("--scale", default=1, type=click.IntRange(1), help="Size multiplier, such as 10.")
@click.option("--only", multiple=True, type=click.Choice(list(CASES)), help="Run only these cases.")
@click.option(
    "--idle", type=click.IntRange(1), metavar="SECONDS", help="Measure only the idle cost."
)
@click.option("--sandbox", is_flag=True, help="Run swarmd's programs in sandboxes.")
@click.option("--health", is_flag=True, help="Measure only health checks.")
@click.option("--status", is_flag=True, help="Measure only the status of 20 and 200 programs.")
@click.option("--endpoint", is_flag=True, help="Measure only supervisorctl against swarmd.")
@click.option("--memory", is_flag=True, help="Measure only the idle memory.")
@click.option("--growth", is_flag=True, help="Measure only one change among many programs.")
@click.option("--boot", is_flag=True, help="Measure only the start of the manager itself.")
@click.option("--priorities", is_flag=True, help="Measure only the cost of `priority`.")
def main(
    *,
    priorities: bool,
    growth: bool,
    boot: bool,
    memory: bool,
    endpoint: bool,
    status: bool,
    health: bool,
    rounds: int,
    scale: int,
    only: tuple[str, ...],
    idle: int | None,
    sandbox: bool,
) -> None:
    """Compare a supervisord.conf under plain supervisord with its conversion under swarmd."""
    for package in ("swarmd", "workers"):  # as an installation does
        compileall.compile_dir(ROOT / package, quiet=1)
    if idle:
        compare_idle(idle, sandbox=sandbox)
        return
    # Raising supervisord's minfds instead would slow down each of its forks.
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    if priorities:
        compare_priorities()
        return
    for is_selected, compare in (
        (status, compare_status),
        (endpoint, compare_endpoint),
        (growth, compare_growth),
        (boot, compare_boot),
    ):
        if is_selected:
            compare(rounds)
            return
    overlay = _enter_private_network()
    if health or memory:
        if not overlay:
            raise click.UsageError("--health and --memory require root")
        (partial(compare_health, rounds, scale) if health else partial(compare_memory, scale))()
        return
    _compare_cases(rounds, scale, only, sandbox=sandbox, overlay=overlay)


def _compare_cases(
    rounds: int, scale: int, only: Collection[str], *, sandbox: bool, overlay: bool
) -> None:
    swarmd: Callable[[], contextlib.AbstractContextManager[Manager]] = partial(
        running_swarmd, sandbox=sandbox, networks=overlay
    )
    samples: dict[tuple[str, float | None], list[list[float]]] = defaultdict(lambda: [[], []])
    for _ in range(rounds):
        for column, running in enumerate((swarmd, running_supervisord)):
            with running() as manager:
                for case, target, seconds in _measure(manager, only, scale, overlay=overlay):
                    samples[case, target][column].append(seconds)
                if sandbox and running is swarmd:
                    _print_sandbox_memory(manager)
    _print_medians(samples)


def _print_medians(samples: dict[tuple[str, float | None], list[list[float]]]) -> None:
    load = f"load {os.getloadavg()[0]:.1f}"
    table = Table(
        load, "swarmd", "supervisord", "ratio", "to its best", "target", box=None, pad_edge=False
    )
    for (case, target), columns in samples.items():
        own, plain = map(statistics.median, columns)
        cells = f"{own:.3f} s", f"{plain:.3f} s", f"{own / plain:.2f}"
        table.add_row(case, *cells, f"{own / min(columns[1]):.2f}", f"{target or ''}")
    Console(width=110).print(table)


def _enter_private_network() -> bool:
    """Keep the overlay network's devices off the host. Return whether that is permitted."""
    if LIBC.unshare(CLONE_NEWNET):
        click.echo("Skipping the overlay network, which requires root.", err=True)
        return False
    subprocess.run(["ip", "-batch", "-"], input=_DEVICES, check=True)
    return True


def _measure(manager: Manager, only: Collection[str], scale: int, *, overlay: bool) -> Results:
    os.mkfifo(manager.directory / PIPE)
    with (manager.directory / PIPE).open("r+b", buffering=0) as pipe:
        cases = Cases(manager, pipe.fileno(), scale, overlay=overlay)
        for name, case in CASES.items():
            if not only or name in only:
                yield from case(cases)


def _print_sandbox_memory(manager: Manager) -> None:
    sizes = []
    for pid in manager.pids():
        with contextlib.suppress(psutil.NoSuchProcess):
            if (process := psutil.Process(pid)).name() == "cat":
                sizes.append(process.memory_full_info())
    rss, private = max(size.rss for size in sizes), max(size.uss for size in sizes)
    click.echo(
        f"Largest of {len(sizes)} sandbox processes: {rss / 2**20:.2f} MiB resident,"
        f" {private / 2**20:.2f} MiB private. Target: 2 MiB."
    )


if __name__ == "__main__":
    main()
