"""The live page in a real Chromium, of a large cluster: python -m bench.page.

How soon it shows something, from a node whose web worker nobody has woken; and how many frames a
second it draws with a fleet of simulated nodes, while nothing happens and during a rolling update.
"""

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator, Iterator

import click

from bench.daemon import Daemon, daemon, wait
from bench.figures import Figure, show
from bench.fleet import Fleet, phases
from bench.fleet.cluster import Cluster
from swarmd.rpc.unix_http import UnixConnection
from swarmd.rpc.wakeups import batch_grpc_events
from tests.support.browser import Browser, browser

_LOOK_SECONDS = 8.0
_COUNT = "(window.drawn = 0, (function next() { drawn++; requestAnimationFrame(next) })(), 0)"


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--nodes", default=1_000, show_default=True, help="Simulated nodes.")
@click.option("--tasks", default=10_000, show_default=True, help="Tasks of one service on them.")
def main(as_json: bool, nodes: int, tasks: int) -> None:
    """Measure it."""
    show(measure(nodes, tasks), as_json=as_json)


def measure(nodes: int, tasks: int) -> Iterator[Figure]:
    """Every figure, as soon as it is known."""
    with browser() as page:
        page.open("about:blank")  # no figure is of the browser's own start
        with daemon(SWARMD_ENGINE_ADDR="supervisor://") as node:
            node.start()
            yield Figure("first picture, from a web worker that slept", _opened(node, page), "s", 1)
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
        first = await asyncio.to_thread(_opened, node, page)
        yield Figure(f"first picture of {nodes:,} nodes and {tasks:,} tasks", first, "s")
        await asyncio.to_thread(page.run, _COUNT)
        yield Figure("… frames a second while nothing happens", await _frames(page), "")
        update = asyncio.create_task(_updated(cluster))
        await asyncio.sleep(_LOOK_SECONDS / 2)  # by then its tasks are there, and it goes on
        yield Figure("… during a rolling update", await _frames(page), "")
        update.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await update


async def _updated(cluster: Cluster) -> None:
    async for _ in phases.update(cluster):
        pass


async def _frames(page: Browser) -> float:
    begun = time.monotonic()
    before = await asyncio.to_thread(page.run, "drawn")
    await asyncio.sleep(_LOOK_SECONDS)
    after = await asyncio.to_thread(page.run, "drawn")
    return float((after - before) / (time.monotonic() - begun))


def _opened(node: Daemon, page: Browser) -> float:
    """Seconds from the wish for a link until nodes are on the page."""
    begun = time.monotonic()
    page.open(_link(node))
    wait(lambda: page.run("document.querySelector('#nodes b') !== null"))
    return time.monotonic() - begun


def _link(node: Daemon) -> str:
    connection = UnixConnection(str(node.home / "swarmd-docker.sock"))
    with contextlib.closing(connection):
        body = json.dumps({"ReadOnly": True})
        connection.request("POST", "/swarmd/pages", body, {"Content-Type": "application/json"})
        return str(json.loads(connection.getresponse().read())["Link"])


if __name__ == "__main__":
    main()
