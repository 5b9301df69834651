"""Speed of the cluster simulation in one process.

Usage: python -m bench.cluster.simulation [--seeds N]
"""

import json
import time
from dataclasses import asdict, dataclass

import click

from workers.simulation.runner import run_batch
from workers.simulation.scenario import Plan


@dataclass(frozen=True)
class Speed:
    """Rates over a batch of seeds. They are only meaningful if `violations` is 0."""

    seeds: int
    seeds_a_second: float
    simulated_seconds_a_second: float
    events_a_second: float
    commits_a_second: float
    violations: int


def measure(seeds: int) -> Speed:
    run_batch(range(1), Plan())  # warm up imports and caches
    start = time.monotonic()
    summary = run_batch(range(seeds), Plan())
    elapsed = time.monotonic() - start
    return Speed(
        seeds,
        seeds / elapsed,
        summary.simulated_seconds / elapsed,
        summary.calls / elapsed,
        summary.commits / elapsed,
        len(summary.violations),
    )


@click.command()
@click.option("--seeds", default=200, show_default=True)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def main(seeds: int, as_json: bool) -> None:
    """Measure the simulation on this machine."""
    speed = asdict(measure(seeds))
    if as_json:
        print(json.dumps(speed))
        return
    for name, value in speed.items():
        print(f"{name.replace('_', ' '):28} {value:12,.0f}")


if __name__ == "__main__":
    main()
