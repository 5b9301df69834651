"""An HTTP test client that connects to the server through a socket pair."""

import asyncio
import contextlib
import socket

import pytest

from workers.web.http.callers import Caller
from workers.web.http.connection import Connection
from workers.web.http.limits import Account, ListenerBudgets


class Client:
    """A raw HTTP client, together with the server side of its connection."""

    def __init__(self, app, budgets=None):
        self._budgets = budgets or ListenerBudgets()
        self._app = app
        self.idle = []

    async def __aenter__(self):
        client_end, server_end = socket.socketpair()
        self.reader, self.writer = await asyncio.open_connection(sock=client_end)
        reader, writer = await asyncio.open_connection(sock=server_end)
        caller, account = Caller("user anna", "anna"), Account(self._budgets, "", writer.close)
        connection = Connection(
            reader, writer, self._app, caller, self.idle.append, account=account
        )
        self.serving = asyncio.create_task(self._serve(connection, writer))
        return self

    async def __aexit__(self, *_):
        self.serving.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self.serving
        self.writer.close()

    async def _serve(self, connection, writer):
        try:
            await connection.serve()
        finally:
            writer.close()

    async def send(self, text):
        self.writer.write(text.encode())
        await self.writer.drain()

    async def request(self, method, path, body="", **headers):
        """Send a request and return the status, headers and body. The connection stays open."""
        lines = [f"{method} {path} HTTP/1.1", "Host: docker", f"Content-Length: {len(body)}"]
        lines += [f"{name.replace('_', '-')}: {text}" for name, text in headers.items()]
        await self.send("\r\n".join([*lines, "", body]))
        return await self.read_response(skip_body=method == "HEAD")

    async def read_response(self, *, skip_body=False):
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode().splitlines()
        headers = dict(line.lower().split(": ", 1) for line in head[1:] if line)
        length = 0 if skip_body else int(headers.get("content-length", 0))
        return int(head[0].split()[1]), headers, await self.reader.readexactly(length)


@pytest.fixture
def client():
    """Return the client class, for use as `async with client(app) as docker`."""
    return Client
