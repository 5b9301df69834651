"""Dashboard performance in Chromium: python -m bench.commands.page.

Measures the time to first render, and the frame rate for a large simulated cluster, both when idle
and during a rolling update.
"""

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator, Iterator

import click

from bench.fleet import Fleet, phases
from bench.fleet.cluster import Cluster
from bench.harness.daemon import Daemon, daemon, wait
from bench.harness.figures import Figure, show
from swarmd.rpc.unix_http import UnixConnection
from swarmd.rpc.wakeups import batch_grpc_events
from tests.support.servers.browser import Browser, browser

_SAMPLE_SECONDS = 8.0
_FRAME_COUNTER = (
    "(window.drawn = 0, (function next() { drawn++; requestAnimationFrame(next) })(), 0)"
)


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--nodes", default=1_000, show_default=True, help="Simulated nodes.")
@click.option("--tasks", default=10_000, show_default=True, help="Replicas of the test service.")
def main(as_json: bool, nodes: int, tasks: int) -> None:
    """Benchmark the dashboard."""
    show(measure(nodes, tasks), as_json=as_json)


def measure(nodes: int, tasks: int) -> Iterator[Figure]:
    """Yield each result as it is measured."""
    with browser() as page:
        page.open("about:blank")  # exclude the browser's start-up time
        with daemon(SWARMD_ENGINE_ADDR="supervisor://") as node:
            node.start()
            yield Figure("first render (cold start)", _time_first_render(node, page), "s")
        with daemon(SWARMD_ENGINE_ADDR="supervisor://") as node, asyncio.Runner() as runner:
            node.start()
            batch_grpc_events(runner.get_loop())
            figures = _with_fleet(node, page, nodes, tasks)
            while figure := runner.run(anext(figures, None)):
                yield figure


async def _with_fleet(node: Daemon, page: Browser, nodes: int, tasks: int) -> AsyncIterator[Figure]:
    async with Cluster.connect(node) as cluster, Fleet(cluster.address, cluster.token) as fleet:
        await cluster.drain_all()
        async for _ in phases.join(cluster, fleet, nodes):
            pass
        async for _ in phases.tasks(cluster, fleet, tasks):
            pass
        first = await asyncio.to_thread(_time_first_render, node, page)
        yield Figure(f"first render of {nodes:,} nodes and {tasks:,} tasks", first, "s")
        await asyncio.to_thread(page.run, _FRAME_COUNTER)
        yield Figure("… frames per second when idle", await _measure_frame_rate(page), "")
        update = asyncio.create_task(_run_update(cluster))
        await asyncio.sleep(_SAMPLE_SECONDS / 2)  # let the update begin
        yield Figure("… during a rolling update", await _measure_frame_rate(page), "")
        update.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await update


async def _run_update(cluster: Cluster) -> None:
    async for _ in phases.update(cluster):
        pass


async def _measure_frame_rate(page: Browser) -> float:
    start = time.monotonic()
    before = await asyncio.to_thread(page.run, "drawn")
    await asyncio.sleep(_SAMPLE_SECONDS)
    after = await asyncio.to_thread(page.run, "drawn")
    return float((after - before) / (time.monotonic() - start))


def _time_first_render(node: Daemon, page: Browser) -> float:
    """Return the seconds from requesting a link until the nodes are visible."""
    start = time.monotonic()
    page.open(_create_link(node))
    wait(lambda: page.run("document.querySelector('#nodes b') !== null"))
    return time.monotonic() - start


def _create_link(node: Daemon) -> str:
    connection = UnixConnection(str(node.home / "swarmd-docker.sock"))
    with contextlib.closing(connection):
        body = json.dumps({"ReadOnly": True})
        connection.request("POST", "/swarmd/pages", body, {"Content-Type": "application/json"})
        return str(json.loads(connection.getresponse().read())["Link"])


if __name__ == "__main__":
    main()
