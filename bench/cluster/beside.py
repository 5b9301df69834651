"""Compare the swarmd manager with Docker Swarm's under the same load.

Usage: python -m bench.cluster.beside

Each round starts a fresh manager of each kind and drives it through its remote API with simulated
nodes. Requires root and the programs that the full test suite uses.
"""

import asyncio
import json
import os
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from bench.fleet import Behaviour, Fleet, phases
from bench.fleet.cluster import Cluster
from bench.harness.daemon import daemon
from bench.harness.figures import Figure, show
from swarmd.rpc.wakeups import batch_grpc_events
from swarmd.state.state_dir import StateDir

_IDLE_SECONDS = 20.0
_SUBNET = "10.64.0.0/16"
Size = dict[str, Any]
Row = tuple[str, str, str]
"""The heading, name and unit of a result."""


@click.command()
@click.option("--nodes", default=100, show_default=True, help="Simulated nodes.")
@click.option("--tasks", default=10_000, show_default=True, help="Replicas of the test service.")
@click.option("--rounds", default=3, show_default=True, help="Rounds to take the median of.")
@click.option("--network", is_flag=True, help="Only measure task creation on an overlay network.")
@click.option("--manager", hidden=True, help="Measure an existing manager: ADDRESS,STATE_DIR,PID.")
def main(rounds: int, manager: str | None, **size: Any) -> None:
    """Benchmark the swarmd and Docker Swarm managers and show the ratio of their results."""
    if manager is not None:
        show(_measure(manager, size), as_json=True)
        return
    swarmd: dict[Row, list[float]] = defaultdict(list)
    docker: dict[Row, list[float]] = defaultdict(list)
    for _ in range(rounds):
        for samples, results in ((swarmd, _measure_swarmd(size)), (docker, _measure_docker(size))):
            for row, value in results:
                samples[row].append(value)
    Console().print(_build_table(swarmd, docker))


def _measure_swarmd(size: Size) -> Iterator[tuple[Row, float]]:
    with daemon() as node:
        node.start()
        address, pid = node.report()["remote_addr"], node.child("manager")["pid"]
        yield from _run_fleet((), f"{address},{node.state_dir.root},{pid}", size)


def _measure_docker(size: Size) -> Iterator[tuple[Row, float]]:
    # Imported lazily, so that measuring only swarmd does not require Docker Engine.
    from tests.interop.docker_hosts import docker_host  # noqa: PLC0415
    from tests.support.network.networks import lan  # noqa: PLC0415

    with lan() as net, docker_host(net) as node:
        node.docker("swarm", "init", f"--advertise-addr={node.host.address}")
        pid = int((node.root / "dockerd.pid").read_text())
        manager = f"{node.manager_address},{node.root / 'data' / 'swarm'},{pid}"
        yield from _run_fleet(node.host.enter(), manager, size)


def _run_fleet(prefix: Sequence[str], manager: str, size: Size) -> Iterator[tuple[Row, float]]:
    """Run the fleet in a subprocess. `prefix` enters the manager's network namespace."""
    command = [*prefix, sys.executable, "-m", "bench.cluster.beside", f"--manager={manager}"]
    command += [f"--nodes={size['nodes']}", f"--tasks={size['tasks']}"]
    command += ["--network"] if size["network"] else []
    process = subprocess.run(command, stdout=subprocess.PIPE, check=True, cwd=Path.cwd())
    results: list[dict[str, Any]] = json.loads(process.stdout)["figures"]
    heading = ""
    for figure in results:
        name = str(figure["name"])
        heading = heading if name.startswith("…") else name
        yield (heading, name, str(figure["unit"])), figure["value"]


def _measure(manager: str, size: Size) -> Iterator[Figure]:
    with asyncio.Runner() as runner:
        batch_grpc_events(runner.get_loop())
        figures = _phases(manager, size)
        while figure := runner.run(anext(figures, None)):
            yield figure


async def _phases(manager: str, size: Size) -> AsyncIterator[Figure]:
    address, state_dir, pid = manager.split(",")
    async with (
        Cluster.connect_remote(address, StateDir(Path(state_dir)), int(pid)) as cluster,
        Fleet(cluster.address, cluster.token) as fleet,
    ):
        await cluster.drain_all()
        default_phases = [
            phases.creates(cluster),
            phases.join(cluster, fleet, size["nodes"]),
            phases.idle(cluster, _IDLE_SECONDS),
            phases.tasks(cluster, fleet, size["tasks"]),
            phases.update(cluster),
            phases.lose(cluster, fleet, size["tasks"]),
        ]
        for phase in [_network_phases(cluster, fleet, size)] if size["network"] else default_phases:
            async for figure in phase:
                yield figure


async def _network_phases(cluster: Cluster, fleet: Fleet, size: Size) -> AsyncIterator[Figure]:
    async for figure in phases.join(
        cluster, fleet, size["nodes"], Behaviour(supports_overlay=True)
    ):
        yield figure
    await cluster.create_network(_SUBNET)
    async for figure in phases.tasks(cluster, fleet, size["tasks"]):
        yield figure


def _build_table(swarmd: dict[Row, list[float]], docker: dict[Row, list[float]]) -> Table:
    load = f"load {os.getloadavg()[0]:.1f}"
    table = Table(load, "swarmd", "Docker Engine", "ratio", box=None, pad_edge=False)
    for row, values in swarmd.items():
        _, name, unit = row
        swarmd_median, docker_median = (
            statistics.median(values),
            statistics.median(docker.get(row) or [0.0]),
        )
        ratio = f"{swarmd_median / docker_median:.2f}" if docker_median else ""
        table.add_row(name, f"{swarmd_median:.3g} {unit}", f"{docker_median:.3g} {unit}", ratio)
    return table


if __name__ == "__main__":
    main()
