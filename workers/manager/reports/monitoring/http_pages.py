"""The manager's HTTP endpoints: /metrics for Prometheus and /debug/ for developers.

They are served from threads, and only if --listen-metrics or --listen-debug is set. Neither exposes
secrets.
"""

import asyncio
import gc
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final

from swarmd.config import NodeConfig
from swarmd.store import Store
from workers.common.wsgi import App, serve
from workers.manager.membership.leadership import Component

_PLAIN: Final = [("Content-Type", "text/plain; charset=utf-8")]


async def serve_pages(
    stack: AsyncExitStack,
    config: NodeConfig,
    store: Store,
    node_id: str,
    open_port: Callable[[Callable[[], Awaitable[None]]], Awaitable[None]],
) -> Sequence[Component]:
    """Serve the pages until `stack` exits, and return the components that they need."""
    loop = asyncio.get_running_loop()
    if address := config.listen_debug:
        await open_port(partial(serve, stack, "--listen-debug", address, _debug_app(loop)))
    if not config.listen_metrics:
        return ()
    # Imported lazily to save startup time if metrics are disabled.
    from workers.manager.reports.monitoring.metrics import ServiceCounters, metrics_app  # noqa: PLC0415

    counters = ServiceCounters(store)
    app = metrics_app(store, loop, counters, node_id)
    await open_port(partial(serve, stack, "--listen-metrics", config.listen_metrics, app))
    return (counters,)


def _debug_app(loop: asyncio.AbstractEventLoop) -> App:
    pages: dict[str, Callable[[], str]] = {
        "/debug/stacks": _dump_stacks,
        "/debug/tasks": lambda: _dump_tasks(loop),
        "/debug/objects": _count_objects,
    }

    def app(environ: dict[str, Any], start: Callable[..., Any]) -> Iterable[bytes]:
        page = pages.get(environ["PATH_INFO"])
        known = page or environ["PATH_INFO"] in {"/", "/debug", "/debug/"}
        start("200 OK" if known else "404 Not Found", [*_PLAIN])  # wsgiref mutates the list
        return [(page() if page else "\n".join(pages) + "\n").encode()]

    return app


def _dump_stacks() -> str:
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    return "\n".join(
        f"{names.get(ident, ident)}\n{''.join(traceback.format_stack(frame))}"
        for ident, frame in sys._current_frames().items()  # noqa: SLF001 - the documented way
    )


def _dump_tasks(loop: asyncio.AbstractEventLoop) -> str:
    lines = (f"{task.get_name()}: {task.get_coro()}" for task in asyncio.all_tasks(loop))
    return "\n".join(sorted(lines)) + "\n"


def _count_objects() -> str:
    counts: dict[str, int] = {}
    for obj in gc.get_objects():
        name = type(obj).__name__
        counts[name] = counts.get(name, 0) + 1
    top = sorted(counts.items(), key=lambda pair: -pair[1])[:50]
    return "\n".join(f"{count:8} {name}" for name, count in top) + "\n"
