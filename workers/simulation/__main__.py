"""The entry point for `swarmd chaos`: python -m workers.simulation."""

import os
import sys
import textwrap
import time
from typing import Final

import click

from swarmd.api import times
from swarmd.launcher import python_command
from workers.simulation.coverage import format_table
from workers.simulation.faults import KINDS
from workers.simulation.invariants import DESCRIPTIONS
from workers.simulation.runner import Summary, run_many
from workers.simulation.scenario import Plan, Scenario, replay_command

_MODULE: Final = "workers.simulation"
_DEFAULTS: Final = Plan()
_DEFAULT_SEEDS: Final = 1000
_FAULTS_WIDTH: Final = 72


class _Help(click.Command):
    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        with formatter.section("Invariants, checked at every commit"):
            formatter.write_dl(list(DESCRIPTIONS.items()))
        with formatter.section("Faults"):
            for line in textwrap.wrap(", ".join(KINDS), _FAULTS_WIDTH, break_on_hyphens=False):
                formatter.write_text(line)


class _Duration(click.ParamType[float]):
    name = "duration"

    def convert(self, value: object, param: object, ctx: object) -> float:  # noqa: ARG002
        if isinstance(value, float):
            return value
        try:
            seconds = times.seconds(times.read_duration(str(value)))
        except ValueError:
            seconds = -1.0
        if seconds <= 0:
            self.fail(f"invalid duration {value}: use a positive value such as 90s or 2m30s")
        return float(seconds)


class _Faults(click.ParamType["tuple[str, ...]"]):
    name = "list"

    def convert(self, value: object, param: object, ctx: object) -> tuple[str, ...]:  # noqa: ARG002
        if isinstance(value, tuple):
            return value
        names = tuple(name for name in str(value).split(",") if name and name != "none")
        unknown = [name for name in names if name not in KINDS]
        if unknown:
            self.fail(f"unknown fault {unknown[0]}: choose from {', '.join(KINDS)} or none")
        return names


@click.command(cls=_Help, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--seed", type=int, help="Run a single seed.")
@click.option(
    "--seeds", type=click.IntRange(1), help=f"Number of seeds to run.  [default: {_DEFAULT_SEEDS}]"
)
@click.option("--first", type=int, default=0, show_default=True, help="First seed to run.")
@click.option("--for", "real", type=_Duration(), help="Run seeds for this long, in real time.")
@click.option(
    "--jobs", type=click.IntRange(1), help="Number of parallel processes.  [default: CPU count]"
)
@click.option(
    "--duration",
    type=_Duration(),
    default=_DEFAULTS.seconds,
    help="Simulated time during which faults are injected.  [default: 60s]",
)
@click.option(
    "--nodes",
    type=click.IntRange(1, 50),
    help="Number of simulated nodes.  [default: chosen by the seed]",
)
@click.option(
    "--services",
    type=click.IntRange(1, 50),
    help="Maximum number of services.  [default: chosen by the seed]",
)
@click.option(
    "--faults",
    type=_Faults(),
    default=_DEFAULTS.faults,
    help="Comma-separated faults to inject, or none.  [default: all]",
)
@click.option("--trace", is_flag=True, help="Print every event. Requires --seed.")
@click.option(
    "--coverage", is_flag=True, help="Print how often each invariant was evaluated and exempted."
)
def main(
    *,
    seed: int | None,
    seeds: int | None,
    first: int,
    real: float | None,
    jobs: int | None,
    duration: float,
    nodes: int | None,
    services: int | None,
    faults: tuple[str, ...],
    trace: bool,
    coverage: bool,
) -> None:
    """Simulate a cluster under faults and check its invariants.

    The simulation runs the real manager and agent code with a simulated clock, network, disks and
    tasks. A seed always produces the same run. If an invariant is violated, the command prints the
    violation and how to replay it, and exits with status 1.
    """
    if trace and seed is None:
        raise click.UsageError("--trace requires --seed.")
    if seed is not None and (seeds is not None or real is not None):
        raise click.UsageError("--seed cannot be combined with --seeds or --for.")
    plan = Plan(seconds=duration, nodes=nodes, services=services, faults=faults)
    started, total = time.monotonic(), Summary()
    if seed is not None and trace:
        outcome = Scenario(seed, plan, click.echo).run()
        if outcome.violation is not None:
            click.echo(f"seed {seed} violates {outcome.violation}")
        if coverage:
            click.echo("\n".join(format_table(outcome.checks, DESCRIPTIONS)))
        sys.exit(0 if outcome.violation is None else 1)
    count = 1 if seed is not None else seeds or (None if real is not None else _DEFAULT_SEEDS)
    for part in run_many(
        plan,
        first=first if seed is None else seed,
        seeds=count,
        real_seconds=real,
        jobs=1 if count == 1 else jobs or os.cpu_count() or 1,
    ):
        for number, violation in part.violations:
            click.echo(f"seed {number} violates {violation}")
            click.echo(f"  replay: {replay_command(number, plan)}")
        total.add(part)
    total.real_seconds = time.monotonic() - started
    click.echo(_format_summary(total))
    if coverage:
        click.echo("\n".join(format_table(total.checks, DESCRIPTIONS)))
    sys.exit(1 if total.violations else 0)


def _format_summary(total: Summary) -> str:
    real = max(total.real_seconds, 0.001)
    return (
        f"{total.seeds} seeds in {real:.1f} s, {len(total.violations)} with violations: "
        f"{total.simulated_seconds / real:,.0f} simulated seconds/s, "
        f"{total.calls / real:,.0f} events/s, {total.seeds / real:.0f} seeds/s; "
        f"{total.commits:,} commits by {total.manager_starts:,} managers"
    )


def run() -> None:
    """Run the command, re-executing with a fixed hash seed so that set order is reproducible."""
    if os.environ.get("PYTHONHASHSEED") != "0":
        environment = os.environ | {"PYTHONHASHSEED": "0"}
        command = python_command(_MODULE, *sys.argv[1:])
        os.execve(sys.executable, command, environment)  # noqa: S606  re-executes this program
    main(prog_name="swarmd chaos")


if __name__ == "__main__":
    run()
