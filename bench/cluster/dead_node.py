"""Recovery from a dead node, next to Docker Swarm.

Usage: python -m bench.cluster.dead_node [--runs 5] [--json]

Each cluster has a manager and two real workers in network namespaces, with default settings. The
worker that runs a service's only task is disconnected from the switch, as if it had lost power.
The result is the time until the manager reports a replacement as running. Most of it is a
deliberate delay. Requires root and the programs that the full test suite uses.
"""

import contextlib
import random
import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

import click

from bench.harness.figures import Figure, show
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.support.network.networks import Host, Lan, NetNode, lan
from tests.support.nodes.cluster import wait

_HEARTBEAT_SECONDS: Final = 5.0
_CREATE: Final = ("service", "create", "--detach", "--name=one", "--no-resolve-image")
_SERVICE: Final = ("--constraint=node.role==worker", "--stop-signal=KILL", "busybox", "sleep", "1d")


def time_recoveries(
    net: Lan,
    hosts: Mapping[str, Host],
    running_on: Callable[[], set[str]],
    all_ready: Callable[[], bool],
    runs: int,
) -> Iterator[float]:
    """Disconnect the task's host `runs` times. `hosts` and `running_on` use node IDs."""
    for _ in range(runs):
        wait(lambda: all_ready() and len(running_on()) == 1, "a healthy cluster", 120)
        time.sleep(_HEARTBEAT_SECONDS * random.uniform(1, 2))  # any phase of the heartbeat
        lost = running_on()
        with net.partition(hosts[min(lost)]):
            yield wait(lambda: running_on() - lost, "the replacement", 120)  # noqa: B023


def measure_swarmd(runs: int) -> list[float]:
    with lan() as net, contextlib.ExitStack() as stack:
        manager = stack.enter_context(NetNode(net.host()))
        manager.run()
        hosts = {}
        for _ in range(2):
            worker = stack.enter_context(DockerBackedNode(stack.enter_context(docker_host(net))))
            worker.join(manager.address, manager.worker_token)
            hosts[worker.id] = worker.host
        service_id = manager.ctl(*_CREATE, *_SERVICE).stdout.strip()

        def running_on() -> set[str]:
            return set(manager.tasks_by_node(service_id))

        def all_ready() -> bool:
            return "Down" not in manager.ctl("node", "ls").stdout

        return list(time_recoveries(net, hosts, running_on, all_ready, runs))


def measure_docker(runs: int) -> list[float]:
    with lan() as net, contextlib.ExitStack() as stack:
        manager, *workers = (stack.enter_context(docker_host(net)) for _ in range(3))
        manager.docker("swarm", "init", f"--advertise-addr={manager.host.address}")
        for worker in workers:
            worker.docker("swarm", "join", f"--token={manager.token()}", manager.manager_address)
        hosts = {worker.node_id: worker.host for worker in workers}
        manager.docker(*_CREATE, *_SERVICE)

        def running_on() -> set[str]:
            desired = manager.api.tasks(filters={"desired-state": "running"})
            return {task["NodeID"] for task in desired if task["Status"]["State"] == "running"}

        def all_ready() -> bool:
            return all(node["Status"]["State"] == "ready" for node in manager.api.nodes())

        return list(time_recoveries(net, hosts, running_on, all_ready, runs))


def measure(runs: int) -> Iterator[Figure]:
    medians = []
    for name, benchmark in (("swarmd", measure_swarmd), ("Docker", measure_docker)):
        durations = benchmark(runs)
        medians.append(statistics.median(durations))
        yield Figure(f"{name}: recovery from a dead node, p50", medians[-1], "s")
        yield Figure(f"… worst of {runs}", max(durations), "s")
    yield Figure("ratio", medians[0] / medians[1], "")


@click.command()
@click.option("--runs", default=5, show_default=True, help="Node failures in each cluster.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def main(runs: int, as_json: bool) -> None:
    """Measure how long swarmd and Docker Swarm take to replace the task of a dead node."""
    show(measure(runs), as_json=as_json)


if __name__ == "__main__":
    main()
