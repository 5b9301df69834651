"""Compare a virtual IP with a direct overlay connection: python -m bench.virtual_ip.

The client and the server are on different nodes. Runs alternate between the two paths, so that both
see the same load, and each ratio is the median over these pairs.
"""

import statistics
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click

from bench.figures import Figure, show
from bench.mesh import SERVER, run_client, run_process
from tests.support.mesh import VIRTUAL_IP, MeshNode, Server, mesh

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
        with run_process(remote, sys.executable, "-c", SERVER, str(_PORT)):
            for name, others in (("1 service", 0), ("500 services", 499)):
                net.publish_many(others, server)
                yield from _compare(f"{name}, container", container, server.address, times)
                yield from _compare(f"{name}, host process", local, server.address, times)


def _compare(
    name: str, client: MeshNode | Server, address: str, times: list[float]
) -> Iterator[Figure]:
    for kind, metric, unit, scale in (
        ("s", "throughput", "MiB/s", 1 << 20),
        ("c", "connections", "1/s", 1),
    ):
        pairs = [
            [run_client(client, path, _PORT, kind, seconds) for path in (address, VIRTUAL_IP)]
            for seconds in times
        ]
        baseline = statistics.median(direct for direct, _ in pairs) / scale
        ratio = statistics.median(virtual / direct for direct, virtual in pairs)
        yield Figure(f"{name}: direct {metric}", baseline, unit)
        yield Figure(f"{name}: virtual IP {metric}", 100 * ratio, "% of direct")


if __name__ == "__main__":
    main()
