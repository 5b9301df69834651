"""Compare a private network with a container on the same paths.

Usage: python -m bench.network.private_network

One node runs the same server as a host process with a private network, and in a container. Runs
alternate between the two, and each ratio is the median over these pairs.
"""

import time
from collections.abc import Iterator
from functools import partial

import click

from bench.harness.figures import Figure, show
from bench.network.mesh import SERVER, compare_targets
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.net_nodes import ctl
from tests.support.network.networks import lan
from tests.support.network.two_hosts import Namespaces

_PYTHON = "/usr/bin/python3"
_MOUNTS = [
    f"--mount=type=bind,src={path},dst={path},readonly" for path in ("/usr", "/lib", "/lib64")
]
_KINDS = {"container": (*_MOUNTS, "busybox"), "process": ("--private-network", "host")}


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--runs", default=31, show_default=True, help="Runs to take the median of.")
@click.option("--seconds", default=0.2, show_default=True, help="Duration of each run.")
@click.option("--tasks", default=200, show_default=True, help="Other tasks in the second round.")
def main(as_json: bool, runs: int, seconds: float, tasks: int) -> None:
    """Benchmark a published port and a virtual IP, on an idle and on a full node."""
    show(measure([seconds] * runs, tasks), as_json=as_json)


def measure(times: list[float], tasks: int) -> Iterator[Figure]:
    """Yield each result as it is measured."""
    with lan() as net, docker_host(net) as engine, DockerBackedNode(engine) as node:
        outsider = net.host()
        node.run()
        ctl(node, "network", "create", "back")
        create = partial(ctl, node, "service", "create", "--network=back")
        for port, (name, flags) in enumerate(_KINDS.items(), 8080):
            create(f"--name={name}", f"--publish={port}:80", *flags, _PYTHON, "-c", SERVER, "80")
        create("--name=client", *_KINDS["process"], "sleep", "1d")
        (client,) = (task for task in node.tasks() if task.service_annotations.name == "client")
        inside = Namespaces(client.status.container.pid)
        paths = {
            "published port": (
                outsider,
                {name: (node.host.address, port) for port, name in enumerate(_KINDS, 8080)},
            ),
            "virtual IP": (inside, {name: (name, 80) for name in _KINDS}),
        }
        for name, (source, targets) in paths.items():
            yield from compare_targets(name, source, targets, times)
        begin = time.monotonic()
        flags = ("--name=idle", "--detach", f"--replicas={tasks}", *_KINDS["process"])
        node.wait_running(create(*flags, "sleep", "1d").strip(), tasks)
        yield Figure(f"start {tasks} tasks with a private network", time.monotonic() - begin, "s")
        for name, (source, targets) in paths.items():
            yield from compare_targets(f"{name}, {tasks} other tasks", source, targets, times)


if __name__ == "__main__":
    main()
