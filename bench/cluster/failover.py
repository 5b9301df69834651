"""Leader failover and quorum writes: python -m bench.cluster.failover [--runs 20] [--json].

All managers run on one host and share its CPUs and disk. A client writes continuously through a
follower, and the failover time is the longest gap between acknowledged writes after the leader is
signalled. Docker Swarm is measured in the same way if it is installed. With --objects, join,
start-up and failover times are also measured with a large store.
"""

import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import click
import pytest

from bench.cluster.docker_managers import DockerManagers, docker_managers
from bench.cluster.failover_timing import time_failovers
from bench.cluster.large_store import measure_large_store
from bench.harness.figures import Figure, show
from bench.harness.managers import Managers, SwarmdManagers, managers
from bench.harness.writer import Connector, Writer

_HOST_KILLED: Final = "leader's host killed"
_DOCKER_KILLED: Final = "Docker's leader killed"
_WRITES: Final = 500
_CLIENTS: Final = 16
_WRITING_SECONDS: Final = 5
_CLUSTER_SIZE: Final = 3


def _summarize(name: str, durations: list[float]) -> Iterator[Figure]:
    yield Figure(f"{name}, p50", statistics.median(durations), "s")
    yield Figure(f"{name}, worst of {len(durations)}", max(durations), "s")


def measure_writes(cluster: Managers) -> Iterator[Figure]:
    """Measure the leader's write latency with one client and its throughput with many."""
    connect = cluster.connectors[cluster.leader()]
    durations = sorted(_time_creates(connect))
    yield Figure(
        f"{cluster.name}: create latency, p50", durations[len(durations) // 2] * 1000, "ms"
    )
    yield Figure(
        f"{cluster.name}: create latency, p99", durations[len(durations) * 99 // 100] * 1000, "ms"
    )
    writers = [Writer([connect]) for _ in range(_CLIENTS)]
    for writer in writers:
        writer.start()
    time.sleep(_WRITING_SECONDS)
    for writer in writers:
        writer.stop()
    total = sum(len(writer.acknowledged) for writer in writers)
    yield Figure(f"{cluster.name}: creates by {_CLIENTS} clients", total / _WRITING_SECONDS, "/s")


def _time_creates(connect: Connector) -> Iterator[float]:
    with connect() as create:
        for _ in range(_WRITES):
            start = time.monotonic()
            create()
            yield time.monotonic() - start


def measure_swarmd_failover(cluster: SwarmdManagers, runs: int) -> Iterator[Figure]:
    """Measure swarmd's failover time for each way of losing the leader."""
    yield from _summarize(_HOST_KILLED, time_failovers(cluster, cluster.kill, runs))
    killed = time_failovers(cluster, cluster.kill_manager_process, runs)
    yield from _summarize("leader's manager process killed", killed)
    yield from _summarize("leader stopped", time_failovers(cluster, cluster.stop, runs))


def measure_docker_failover(cluster: DockerManagers, runs: int) -> Iterator[Figure]:
    """Measure Docker Swarm's failover time. Each of its managers is a single process."""
    yield from _summarize(_DOCKER_KILLED, time_failovers(cluster, cluster.kill, runs))
    yield from _summarize("Docker's leader stopped", time_failovers(cluster, cluster.stop, runs))


def measure_failover(runs: int, docker_runs: int) -> Iterator[Figure]:
    """Measure both systems, and compare their failover times after a host failure."""
    figures: list[Figure] = []
    if runs:
        with managers(_CLUSTER_SIZE) as cluster:
            figures += measure_swarmd_failover(cluster, runs)
    if docker_runs:
        figures += _with_docker(_CLUSTER_SIZE, partial(measure_docker_failover, runs=docker_runs))
    yield from figures
    values = {figure.name: figure.value for figure in figures}
    ours, dockers = (values.get(f"{name}, p50") for name in (_HOST_KILLED, _DOCKER_KILLED))
    if ours and dockers:
        yield Figure(f"{_HOST_KILLED}, ratio to Docker", ours / dockers, "")


def measure(runs: int, docker_runs: int, sizes: Sequence[int], objects: int) -> Iterator[Figure]:
    """Run the selected benchmarks."""
    for size in sizes:
        with managers(size) as cluster:
            yield from measure_writes(cluster)
        if docker_runs and size <= _CLUSTER_SIZE:
            yield from _with_docker(size, measure_writes)
    yield from measure_failover(runs, docker_runs)
    if objects:
        yield from measure_large_store(objects, objects // 10)
        yield from measure_large_store(objects, objects)


def _with_docker(
    count: int, benchmark: Callable[[DockerManagers], Iterator[Figure]]
) -> Iterator[Figure]:
    try:
        with docker_managers(count) as cluster:
            yield from benchmark(cluster)
    except pytest.skip.Exception as reason:
        click.echo(f"Skipping Docker Swarm: {reason}", err=True)


@click.command()
@click.option("--runs", default=20, show_default=True, help="Failovers of each kind.")
@click.option("--size", "sizes", multiple=True, default=(1, 3, 5), type=int, help="Managers.")
@click.option("--docker-runs", default=5, show_default=True, help="Failovers of Docker's managers.")
@click.option("--objects", default=0, show_default=True, help="Objects in a large store.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def main(as_json: bool, **options: Any) -> None:
    """Measure failover, and writes through a quorum, on this machine."""
    show(measure(**options), as_json=as_json)


if __name__ == "__main__":
    main()
