"""Run the rounds and print their medians."""

import contextlib
import os
import statistics
from collections import defaultdict
from collections.abc import Callable, Collection
from functools import partial

import click
import psutil
from rich.console import Console
from rich.table import Table

from bench.supervisord.cases import CASES, PIPE, Cases, Results
from bench.supervisord.endpoint import compare_endpoint
from bench.supervisord.growth import compare_growth
from bench.supervisord.health import compare_health
from bench.supervisord.managers import Manager, prepare_host, running_supervisord, running_swarmd
from bench.supervisord.priorities import compare_priorities
from bench.supervisord.status import compare_status


@click.command()
@click.option("--rounds", default=5, type=click.IntRange(1), help="Rounds to take the median of.")
@click.option("--scale", default=1, type=click.IntRange(1), help="Size multiplier, such as 10.")
@click.option("--only", multiple=True, type=click.Choice(list(CASES)), help="Run only these cases.")
@click.option("--sandbox", is_flag=True, help="Run swarmd's programs in sandboxes.")
@click.option("--health", is_flag=True, help="Measure only health checks.")
@click.option("--status", is_flag=True, help="Measure only the status of 20 and 200 programs.")
@click.option("--endpoint", is_flag=True, help="Measure only supervisorctl against swarmd.")
@click.option("--growth", is_flag=True, help="Measure only one change among many programs.")
@click.option("--priorities", is_flag=True, help="Measure only the cost of `priority`.")
def main(
    *,
    priorities: bool,
    growth: bool,
    endpoint: bool,
    status: bool,
    health: bool,
    rounds: int,
    scale: int,
    only: tuple[str, ...],
    sandbox: bool,
) -> None:
    """Compare a supervisord.conf under plain supervisord with its conversion under swarmd."""
    overlay = prepare_host()
    if priorities:
        compare_priorities()
        return
    for is_selected, compare in (
        (status, compare_status),
        (endpoint, compare_endpoint),
        (growth, compare_growth),
    ):
        if is_selected:
            compare(rounds)
            return
    if health:
        if not overlay:
            raise click.UsageError("--health requires root")
        compare_health(rounds, scale)
        return
    _compare_cases(rounds, scale, only, sandbox=sandbox, overlay=overlay)


def _compare_cases(
    rounds: int, scale: int, only: Collection[str], *, sandbox: bool, overlay: bool
) -> None:
    swarmd: Callable[[], contextlib.AbstractContextManager[Manager]] = partial(
        running_swarmd, sandbox=sandbox, networks=overlay
    )
    samples: dict[str, list[list[float]]] = defaultdict(lambda: [[], []])
    for _ in range(rounds):
        for column, running in enumerate((swarmd, running_supervisord)):
            with running() as manager:
                for case, seconds in _measure(manager, only, scale, overlay=overlay):
                    samples[case][column].append(seconds)
                if sandbox and running is swarmd:
                    _print_sandbox_memory(manager)
    _print_medians(samples)


def _print_medians(samples: dict[str, list[list[float]]]) -> None:
    load = f"load {os.getloadavg()[0]:.1f}"
    table = Table(load, "swarmd", "supervisord", "ratio", box=None, pad_edge=False)
    for case, columns in samples.items():
        own, plain = map(statistics.median, columns)
        table.add_row(case, f"{own:.3f} s", f"{plain:.3f} s", f"{own / plain:.2f}")
    Console(width=110).print(table)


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
        f" {private / 2**20:.2f} MiB private."
    )


if __name__ == "__main__":
    main()
