"""Tests for the connection and request limits of the manager's HTTP endpoints."""

import asyncio
import socket
import threading
import urllib.request
from contextlib import AsyncExitStack, ExitStack

from swarmd.config import NodeConfig
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.host.ports import free_port
from workers.common.wsgi import serve
from workers.manager.reports.monitoring.http_pages import serve_pages

IDLE_CONNECTIONS = 100


def read(port: int) -> str:
    url = f"http://127.0.0.1:{port}/debug/stacks"
    with urllib.request.urlopen(url, timeout=4) as reply:  # less than the idle timeout
        return str(reply.read().decode())


async def test_idle_connections_are_evicted_for_new_client() -> None:
    port = free_port()
    async with Store(MemoryBackend(), FakeClock()) as store, AsyncExitStack() as pages:
        config = NodeConfig(listen_debug=f"127.0.0.1:{port}")
        await serve_pages(pages, config, store, "", lambda listen: listen())
        with ExitStack() as stack:
            for _ in range(IDLE_CONNECTIONS):
                stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            assert "MainThread" in await asyncio.to_thread(read, port)


async def test_concurrent_requests_are_limited_per_client() -> None:
    port, entered, release = free_port(), threading.Semaphore(0), threading.Event()

    def app(environ, start):
        if environ["PATH_INFO"] == "/slow":
            entered.release()
            release.wait()
        start("200 OK", [])
        return []

    def get(path, source):
        client = socket.create_connection(("127.0.0.1", port), 30, (source, 0))
        stack.enter_context(client).sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        return client

    async with AsyncExitStack() as stack:
        await serve(stack, "--listen-metrics", f"127.0.0.1:{port}", app)
        stack.callback(release.set)
        for _ in range(8):
            get("/slow", "127.0.0.1")
            assert entered.acquire(timeout=30)
        assert b" 429 " in get("/", "127.0.0.1").recv(100)
        assert b" 200 " in get("/", "127.0.0.2").recv(100)
