"""The command line of the soak tests."""

from typing import TextIO

import click

from bench.harness.figures import show
from bench.long_runs.endurance import cluster, server
from bench.long_runs.endurance.samples import Samples


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--minutes", default=60.0, show_default=True, help="Duration with three nodes.")
@click.option(
    "--years",
    type=click.FloatRange(0, min_open=True),
    help="Instead, run the events of this many years, such as 1 or 0.1, on one server.",
)
@click.option("--interval", default=15.0, show_default=True, help="Seconds between samples.")
@click.option("--samples", "output", type=click.File("w"), help="Write each sample as JSON.")
def main(
    as_json: bool, minutes: float, years: float | None, interval: float, output: TextIO | None
) -> None:
    """Report the resource usage of real nodes at the start, at two thirds and at the end."""
    samples = Samples(output)
    if years:
        show(server.measure(years, interval, samples), as_json=as_json)
    else:
        show(cluster.measure(minutes, interval, samples), as_json=as_json)


if __name__ == "__main__":
    main()
