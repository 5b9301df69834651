"""The manager's HTTP endpoints: /metrics for Prometheus and /debug/ for developers.

They are served from threads, and only if --listen-metrics or --listen-debug is set. Neither exposes
secrets.
"""

import asyncio
import contextlib
import gc
import sys
import threading
import traceback
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack
from typing import Any, Final

from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError
from swarmd.store import Store
from workers.wsgi import App, serve

_PLAIN: Final = [("Content-Type", "text/plain; charset=utf-8")]
_BIND_ATTEMPTS: Final = 20
_BIND_RETRY_SECONDS: Final = 0.25


class HttpPages:
    """The two HTTP listeners of a manager."""

    def __init__(self, config: NodeConfig, store: Store, node_id: str = "") -> None:
        self._node_id = node_id
        self._config = config
        self._store = store

    async def run(self) -> None:
        """Serve until cancelled. Raises CannotBootError if an address cannot be bound."""
        loop = asyncio.get_running_loop()
        async with AsyncExitStack() as stack:
            if self._config.listen_debug:
                await serve(stack, "--listen-debug", self._config.listen_debug, _debug_app(loop))
            if self._config.listen_metrics:
                # Imported lazily to save startup time if metrics are disabled.
                from workers.manager.monitoring.metrics import (  # noqa: PLC0415
                    ServiceCounters,
                    metrics_app,
                )

                counters = ServiceCounters(self._store)
                app = metrics_app(self._store, loop, counters, self._node_id)
                await _serve_metrics(stack, self._config.listen_metrics, app)
                await counters.run()
            await asyncio.Event().wait()


async def _serve_metrics(stack: AsyncExitStack, address: str, app: App) -> None:
    """Serve the metrics. Just after a promotion, the agent may still hold the address."""
    for _ in range(_BIND_ATTEMPTS - 1):
        with contextlib.suppress(CannotBootError):
            return await serve(stack, "--listen-metrics", address, app)
        await asyncio.sleep(_BIND_RETRY_SECONDS)
    return await serve(stack, "--listen-metrics", address, app)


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
