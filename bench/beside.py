"""python -m bench.beside: our manager and Docker Engine's, under the same fleet, in turn.

Docker Engine's is SwarmKit's own, in Go. Each round starts both anew, and asks both by their remote
port. Needs root, and what `deploy/test` installs.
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

from bench.daemon import daemon
from bench.figures import Figure, show
from bench.fleet import Behaviour, Fleet, phases
from bench.fleet.cluster import Cluster
from swarmd.rpc.wakeups import batch_grpc_events
from swarmd.state.state_dir import StateDir

_IDLE_SECONDS = 20.0
_SUBNET = "10.64.0.0/16"
Size = dict[str, Any]
Row = tuple[str, str, str]
"""What a line is about, its own name, and the unit."""


@click.command()
@click.option("--nodes", default=100, show_default=True, help="Simulated nodes.")
@click.option("--tasks", default=10_000, show_default=True, help="Tasks of one service on them.")
@click.option("--rounds", default=3, show_default=True, help="Of which the median is taken.")
@click.option("--network", is_flag=True, help="Put the tasks on one network, and measure no more.")
@click.option("--manager", hidden=True, help="Measure this one: ADDRESS,STATE_DIR,PID.")
def main(rounds: int, manager: str | None, **size: Any) -> None:
    """Measure both, and show what ours takes for each second of theirs."""
    if manager is not None:
        show(_measure(manager, size), as_json=True)
        return
    ours: dict[Row, list[float]] = defaultdict(list)
    theirs: dict[Row, list[float]] = defaultdict(list)
    for _ in range(rounds):
        for known, found in ((ours, _ours(size)), (theirs, _dockers(size))):
            for row, value in found:
                known[row].append(value)
    Console().print(_table(ours, theirs))


def _ours(size: Size) -> Iterator[tuple[Row, float]]:
    with daemon() as one:
        one.start()
        address, pid = one.report()["remote_addr"], one.child("manager")["pid"]
        yield from _figures((), f"{address},{one.state_dir.root},{pid}", size)


def _dockers(size: Size) -> Iterator[tuple[Row, float]]:
    # Imported here: who measures ours alone needs no Docker Engine.
    from tests.interop.docker_hosts import docker_host  # noqa: PLC0415
    from tests.support.networks import lan  # noqa: PLC0415

    with lan() as net, docker_host(net) as one:
        one.docker("swarm", "init", f"--advertise-addr={one.host.address}")
        pid = int((one.root / "dockerd.pid").read_text())
        manager = f"{one.manager_address},{one.root / 'data' / 'swarm'},{pid}"
        yield from _figures(one.host.enter(), manager, size)


def _figures(where: Sequence[str], manager: str, size: Size) -> Iterator[tuple[Row, float]]:
    """What a fleet in a process of its own finds: that has to be on the manager's host."""
    command = [*where, sys.executable, "-m", "bench.beside", f"--manager={manager}"]
    command += [f"--nodes={size['nodes']}", f"--tasks={size['tasks']}"]
    command += ["--network"] if size["network"] else []
    done = subprocess.run(command, stdout=subprocess.PIPE, check=True, cwd=Path.cwd())
    found: list[dict[str, Any]] = json.loads(done.stdout)["figures"]
    about = ""
    for one in found:
        name = str(one["name"])
        about = about if name.startswith("…") else name
        yield (about, name, str(one["unit"])), one["value"]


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
        chosen = [
            phases.creates(cluster),
            phases.join(cluster, fleet, size["nodes"]),
            phases.idle(cluster, _IDLE_SECONDS),
            phases.tasks(cluster, fleet, size["tasks"]),
            phases.update(cluster),
            phases.lose(cluster, fleet, size["tasks"]),
        ]
        for phase in [_on_a_network(cluster, fleet, size)] if size["network"] else chosen:
            async for figure in phase:
                yield figure


async def _on_a_network(cluster: Cluster, fleet: Fleet, size: Size) -> AsyncIterator[Figure]:
    async for figure in phases.join(
        cluster, fleet, size["nodes"], Behaviour(supports_overlay=True)
    ):
        yield figure
    await cluster.create_network(_SUBNET)
    async for figure in phases.tasks(cluster, fleet, size["tasks"]):
        yield figure


def _table(ours: dict[Row, list[float]], theirs: dict[Row, list[float]]) -> Table:
    load = f"load {os.getloadavg()[0]:.1f}"
    table = Table(load, "swarmd", "Docker Engine", "ratio", box=None, pad_edge=False)
    for row, values in ours.items():
        _, name, unit = row
        own, other = statistics.median(values), statistics.median(theirs.get(row) or [0.0])
        ratio = f"{own / other:.2f}" if other else ""
        table.add_row(name, f"{own:.3g} {unit}", f"{other:.3g} {unit}", ratio)
    return table


if __name__ == "__main__":
    main()
