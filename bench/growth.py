"""python -m bench.growth KEPT.json PLOT.svg: what more nodes, and more tasks, cost a manager.

Sizes that the first file has are drawn, and not measured again: delete one there to have it anew.
"""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

import click

from bench.daemon import Daemon, daemon
from bench.figures import Figure
from bench.fleet import Fleet, phases
from bench.fleet.cluster import Cluster
from bench.plot import Panel, render_svg
from swarmd.rpc.wakeups import batch_grpc_events

_NODES: Final = (100, 300, 1_000, 3_000)
_TASKS: Final = (1_000, 10_000, 100_000)
_USUAL_NODES: Final = 100
_USUAL_TASKS: Final = 10_000
_AT_ONCE: Final = 1_000
_IDLE_SECONDS: Final = 15.0
_BY_NODES: Final = {
    "join": "all join: processor, s",
    "idle": "idle: % of a core",
    "memory": "memory, MiB",
    "beat": "slowest heartbeat, s",
}
_BY_TASKS: Final = {
    "work": "create to RUNNING: processor, s",
    "running": "create to RUNNING, s",
    "memory": "memory, MiB",
    "beat": "slowest heartbeat, s",
}
Found = dict[str, float]
"""Of one size, by the names above."""


@click.command()
@click.argument("kept", type=click.Path(path_type=Path, dir_okay=False))
@click.argument("plot", type=click.Path(path_type=Path, dir_okay=False))
def main(kept: Path, plot: Path) -> None:
    """Measure each size once, and draw them all."""
    known: dict[str, Found] = json.loads(kept.read_text()) if kept.exists() else {}
    by_tasks = [(_USUAL_NODES, tasks) for tasks in _TASKS]
    by_nodes = [(nodes, _USUAL_TASKS) for nodes in _NODES]
    with asyncio.Runner() as runner:
        batch_grpc_events(runner.get_loop())
        for nodes, tasks in dict.fromkeys([*by_tasks, *by_nodes]):
            if f"{nodes}/{tasks}" not in known:
                known[f"{nodes}/{tasks}"] = found = _measure(runner, nodes, tasks)
                click.echo(f"{nodes:,} nodes, {tasks:,} tasks: {found}")
                kept.write_text(json.dumps(known, indent=2))
    rows = {
        f"nodes, with {_USUAL_TASKS:,} tasks": [
            Panel(title, {nodes: known[f"{nodes}/{tasks}"][name] for nodes, tasks in by_nodes})
            for name, title in _BY_NODES.items()
        ],
        f"tasks, on {_USUAL_NODES} nodes": [
            Panel(title, {tasks: known[f"{nodes}/{tasks}"][name] for nodes, tasks in by_tasks})
            for name, title in _BY_TASKS.items()
        ],
    }
    plot.write_text(render_svg(rows))


def _measure(runner: asyncio.Runner, nodes: int, tasks: int) -> Found:
    with daemon() as one:
        one.start()
        return runner.run(_grow(one, nodes, tasks))


async def _grow(one: Daemon, nodes: int, tasks: int) -> Found:
    async with Cluster.connect(one) as cluster, Fleet(cluster.address, cluster.token) as fleet:
        await cluster.drain_all()
        spent = cluster.cpu_seconds
        while missing := nodes - len(fleet.agents):
            await fleet.join(min(missing, _AT_ONCE), share_root_ca=True)
        join = cluster.cpu_seconds - spent
        await cluster.wait_idle(nodes)
        (idle,) = await _values(phases.idle(cluster, _IDLE_SECONDS))
        _, running, _, work, *_, memory, beat = await _values(phases.tasks(cluster, fleet, tasks))
    return {
        "join": join,
        "idle": idle,
        "work": work,
        "running": running,
        "memory": memory,
        "beat": beat,
        "load": os.getloadavg()[0],
    }


async def _values(figures: AsyncIterator[Figure]) -> list[float]:
    return [figure.value async for figure in figures]


if __name__ == "__main__":
    main()
