"""Count the manager's function calls.

Usage: python -m bench.cluster.calls [--source DIRECTORY] [--profile N]

Unlike times, the counts hardly depend on the host's load. The manager is driven through its API,
as in `bench.cluster.beside`, so `--source` can be a checkout of any release. Only the thread of the
event loop is counted.
"""

import asyncio
import os
import pstats
import signal
import sys
from collections.abc import AsyncIterator, Awaitable
from pathlib import Path
from typing import Any, Final

import click

from bench.fleet import Fleet
from bench.fleet.cluster import Cluster
from bench.harness.daemon import Daemon, daemon, wait
from bench.harness.figures import Figure, show
from swarmd import api

_ROOT: Final = Path(__file__).parents[2]
_HEARTBEAT_SECONDS: Final = 3600  # The number of heartbeats would depend on the load.
_POLL_SECONDS: Final = 0.1
# Installed as sitecustomize in the node. SIGRTMIN starts and stops the profiler.
_PROFILER: Final = """
import cProfile, os, signal

def start(*_):
    profile = cProfile.Profile()

    def stop(*_):
        profile.dump_stats({path!r} + ".new")
        signal.signal(signal.SIGRTMIN, start)
        os.replace({path!r} + ".new", {path!r})

    signal.signal(signal.SIGRTMIN, stop)
    open({path!r} + ".new", "w").close()
    profile.enable()

signal.signal(signal.SIGRTMIN, start)
"""


@click.command()
@click.option(
    "--source",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    default=_ROOT,
    help="The checkout to measure.  [default: this one]",
)
@click.option("--nodes", default=100, show_default=True, help="Simulated nodes.")
@click.option("--tasks", default=10_000, show_default=True, help="Replicas of the large service.")
@click.option("--services", default=500, show_default=True, help="Sequential CreateService calls.")
@click.option("--profile", default=0, metavar="N", help="Also list the N most called functions.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def main(source: Path, as_json: bool, **options: int) -> None:
    """Count the manager's function calls per CreateService and per started task."""
    os.chdir(source)  # `python -m swarmd` imports from the working directory.
    with daemon() as node:
        profiler = _PROFILER.format(path=str(node.home / "profile"))
        (node.home / "sitecustomize.py").write_text(profiler)
        node.environment = {"PYTHONPATH": f"{source}:{node.home}"}
        node.start()
        with asyncio.Runner() as runner:
            figures = _measure(node, **options)
            show(iter(lambda: runner.run(anext(figures, None)), None), as_json=as_json)


async def _measure(
    node: Daemon, nodes: int, tasks: int, services: int, profile: int
) -> AsyncIterator[Figure]:
    async with Cluster.connect(node) as cluster, Fleet(cluster.address, cluster.token) as fleet:

        async def count(name: str, work: Awaitable[None], units: int) -> Figure:
            stats = await _profile(cluster, node.home / "profile", work)
            if profile:
                stats.sort_stats(pstats.SortKey.CALLS).print_stats(profile)
            return Figure(name, stats.total_calls / units, "calls")

        await cluster.drain_all()
        await _suspend_heartbeats(cluster)
        yield await count("per CreateService", _create_services(cluster, services), services)
        await fleet.join(nodes, share_root_ca=True)
        yield await count("per task, until RUNNING", _run_tasks(cluster, fleet, tasks), tasks)


async def _profile(cluster: Cluster, path: Path, work: Awaitable[None]) -> Any:
    """Return the manager's profile from the start of `work` until it is idle again."""
    await _wait_idle(cluster)
    cluster.manager.send_signal(signal.SIGRTMIN)
    await asyncio.to_thread(wait, path.with_suffix(".new").exists)
    await work
    await _wait_idle(cluster)
    cluster.manager.send_signal(signal.SIGRTMIN)
    await asyncio.to_thread(wait, path.exists)
    stats = pstats.Stats(str(path), stream=sys.stderr)
    await asyncio.to_thread(path.unlink)
    return stats


async def _wait_idle(cluster: Cluster) -> None:
    """Wait for a second without CPU use. On a busy host, a low share does not mean idle."""
    before = None
    while before != (before := cluster.cpu_seconds):  # noqa: ASYNC110  polls another process
        await asyncio.sleep(1)


async def _suspend_heartbeats(cluster: Cluster) -> None:
    (current,) = (await cluster.control.ListClusters(api.ListClustersRequest())).clusters
    current.spec.dispatcher.heartbeat_period.seconds = _HEARTBEAT_SECONDS
    await cluster.control.UpdateCluster(
        api.UpdateClusterRequest(
            cluster_id=current.id, cluster_version=current.meta.version, spec=current.spec
        )
    )


async def _create_services(cluster: Cluster, count: int) -> None:
    for number in range(count):
        await cluster.create(f"one-{number}", 0)


async def _run_tasks(cluster: Cluster, fleet: Fleet, count: int) -> None:
    service_id = await cluster.create("many", count)
    while fleet.running < count:  # noqa: ASYNC110  polling the manager would add calls
        await asyncio.sleep(_POLL_SECONDS)
    await _wait_idle(cluster)
    await cluster.wait_running(service_id, count)


if __name__ == "__main__":
    main()
