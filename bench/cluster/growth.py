"""Measure how a manager scales with simulated nodes and tasks: python -m bench.cluster.growth.

Each size gets a new manager. The tasks grow on a fixed number of nodes, and then the reverse.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Final

import click

from bench.fleet import Fleet, phases
from bench.fleet.cluster import Cluster
from bench.harness.daemon import Daemon, daemon
from bench.harness.figures import Figure, show
from swarmd.rpc.wakeups import batch_grpc_events

_NODES: Final = (100, 300, 1_000, 3_000)
_TASKS: Final = (1_000, 10_000, 100_000)
_BASE_NODES: Final = 100
_BASE_TASKS: Final = 10_000
_JOIN_BATCH: Final = 1_000
_IDLE_SECONDS: Final = 15.0


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def main(as_json: bool) -> None:
    """Measure the manager's CPU time, memory and latency for each size of cluster."""
    show(measure(), as_json=as_json)


def measure() -> Iterator[Figure]:
    """Yield the results of each size as it is measured."""
    by_tasks = [(_BASE_NODES, tasks) for tasks in _TASKS]
    by_nodes = [(nodes, _BASE_TASKS) for nodes in _NODES]
    with asyncio.Runner() as runner:
        batch_grpc_events(runner.get_loop())
        for nodes, tasks in dict.fromkeys([*by_tasks, *by_nodes]):
            with daemon() as node:
                node.start()
                figures = runner.run(_run_phases(node, nodes, tasks))
            yield from figures


async def _run_phases(node: Daemon, nodes: int, tasks: int) -> list[Figure]:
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
    size = f"{nodes:,} nodes, {tasks:,} tasks"
    return [
        Figure(f"{size}: all join, CPU time", join, "s"),
        Figure(f"{size}: idle", idle, "% of a core"),
        Figure(f"{size}: create to RUNNING", running, "s"),
        Figure(f"{size}: create to RUNNING, CPU time", work, "s"),
        Figure(f"{size}: memory", memory, "MiB"),
        Figure(f"{size}: slowest heartbeat", heartbeat, "s"),
    ]


async def _values(figures: AsyncIterator[Figure]) -> list[float]:
    return [figure.value async for figure in figures]


if __name__ == "__main__":
    main()
