"""Compare a virtual IP with a direct overlay connection: python -m bench.network.virtual_ip.

The client and the server are on different nodes. Runs alternate between the two paths, so that both
see the same load, and each ratio is the median over these pairs.
"""

import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click

from bench.harness.figures import Figure, show
from bench.network.mesh import SERVER, compare_targets, run_process
from tests.support.network.mesh import VIRTUAL_IP, mesh

_PORT = 82


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--runs", default=7, show_default=True, help="Runs to take the median of.")
@click.option("--seconds", default=0.3, show_default=True, help="Duration of each run.")
def main(as_json: bool, runs: int, seconds: float) -> None:
    """Benchmark a virtual IP with 1 service and with 500 services."""
    show(measure([seconds] * runs), as_json=as_json)


def measure(times: list[float]) -> Iterator[Figure]:
    """Yield each result as it is measured."""
    with tempfile.TemporaryDirectory() as home, mesh(Path(home), nodes=2) as net:
        local, remote = net.nodes
        server, container = net.process(remote), net.container(local)
        net.publish(8080, server)
        targets = {"direct": (server.address, _PORT), "virtual IP": (VIRTUAL_IP, _PORT)}
        with run_process(remote, sys.executable, "-c", SERVER, str(_PORT)):
            for name, others in (("1 service", 0), ("500 services", 499)):
                net.publish_many(others, server)
                yield from compare_targets(f"{name}, container", container, targets, times)
                yield from compare_targets(f"{name}, host process", local, targets, times)


if __name__ == "__main__":
    main()
