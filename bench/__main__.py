"""Single-node benchmarks: python -m bench [--json] [--runs N]."""

import click

from bench.harness.figures import show
from bench.node import measure


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--runs", default=5, show_default=True, help="Runs to take the median of.")
def main(as_json: bool, runs: int) -> None:
    """Benchmark a single swarmd node on this machine."""
    show(measure(runs), as_json=as_json)


if __name__ == "__main__":
    main()
