"""Plot how a manager scales with nodes and tasks.

Usage: python -m bench.cluster.growth CACHE.json PLOT.svg

Sizes that are already in the cache file are not measured again. Delete an entry to repeat it.
"""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

import click

from bench.fleet import Fleet, phases
from bench.fleet.cluster import Cluster
from bench.harness.daemon import Daemon, daemon
from bench.harness.figures import Figure
from bench.harness.plot import Panel, render_svg
from swarmd.rpc.wakeups import batch_grpc_events

_NODES: Final = (100, 300, 1_000, 3_000)
_TASKS: Final = (1_000, 10_000, 100_000)
_BASE_NODES: Final = 100
_BASE_TASKS: Final = 10_000
_JOIN_BATCH: Final = 1_000
_IDLE_SECONDS: Final = 15.0
_BY_NODES: Final = {
    "join": "all join: CPU time, s",
    "idle": "idle: % of a core",
    "memory": "memory, MiB",
    "beat": "slowest heartbeat, s",
}
_BY_TASKS: Final = {
    "work": "create to RUNNING: CPU time, s",
    "running": "create to RUNNING, s",
    "memory": "memory, MiB",
    "beat": "slowest heartbeat, s",
}
Result = dict[str, float]
"""The measurements for one cluster size, by metric name."""


@click.command()
@click.argument("cache", type=click.Path(path_type=Path, dir_okay=False))
@click.argument("plot", type=click.Path(path_type=Path, dir_okay=False))
def main(cache: Path, plot: Path) -> None:
    """Measure each cluster size that is not in CACHE, and write all results to PLOT."""
    results: dict[str, Result] = json.loads(cache.read_text()) if cache.exists() else {}
    by_tasks = [(_BASE_NODES, tasks) for tasks in _TASKS]
    by_nodes = [(nodes, _BASE_TASKS) for nodes in _NODES]
    with asyncio.Runner() as runner:
        batch_grpc_events(runner.get_loop())
        for nodes, tasks in dict.fromkeys([*by_tasks, *by_nodes]):
            if f"{nodes}/{tasks}" not in results:
                results[f"{nodes}/{tasks}"] = result = _measure(runner, nodes, tasks)
                click.echo(f"{nodes:,} nodes, {tasks:,} tasks: {result}")
                cache.write_text(json.dumps(results, indent=2))
    rows = {
        f"nodes, with {_BASE_TASKS:,} tasks": [
            Panel(title, {nodes: results[f"{nodes}/{tasks}"][name] for nodes, tasks in by_nodes})
            for name, title in _BY_NODES.items()
        ],
        f"tasks, on {_BASE_NODES} nodes": [
            Panel(title, {tasks: results[f"{nodes}/{tasks}"][name] for nodes, tasks in by_tasks})
            for name, title in _BY_TASKS.items()
        ],
    }
    plot.write_text(render_svg(rows))


def _measure(runner: asyncio.Runner, nodes: int, tasks: int) -> Result:
    with daemon() as node:
        node.start()
        return runner.run(_run_phases(node, nodes, tasks))


async def _run_phases(node: Daemon, nodes: int, tasks: int) -> Result:
    async with Cluster.connect(node) as cluster, Fleet(cluster.address, cluster.token) as fleet:
        await cluster.drain_all()
        cpu_before = cluster.cpu_seconds
        while missing := nodes - len(fleet.agents):
            await fleet.join(min(missing, _JOIN_BATCH), share_root_ca=True)
        join = cluster.cpu_seconds - cpu_before
        await cluster.wait_idle(nodes)
        (idle,) = await _values(phases.idle(cluster, _IDLE_SECONDS))
        _, running, _, work, *_, memory, heartbeat = await _values(
            phases.tasks(cluster, fleet, tasks)
        )
    return {
        "join": join,
        "idle": idle,
        "work": work,
        "running": running,
        "memory": memory,
        "beat": heartbeat,
        "load": os.getloadavg()[0],
    }


async def _values(figures: AsyncIterator[Figure]) -> list[float]:
    return [figure.value async for figure in figures]


if __name__ == "__main__":
    main()
