"""A client and the worker's side of its connection, without any network."""

import asyncio
import contextlib
import socket

import pytest

from workers.web.http.callers import Caller
from workers.web.http.connection import Connection
from workers.web.http.limits import Account, ListenerBudgets


class Client:
    """Says bytes, and reads what comes back."""

    def __init__(self, app, budgets=None):
        self._budgets = budgets or ListenerBudgets()
        self._app = app
        self.idle = []

    async def __aenter__(self):
        near, far = socket.socketpair()
        self.reader, self.writer = await asyncio.open_connection(sock=near)
        reader, writer = await asyncio.open_connection(sock=far)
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

    async def say(self, text):
        self.writer.write(text.encode())
        await self.writer.drain()

    async def ask(self, method, path, body="", **headers):
        """The status, the headers and the body of the answer; the connection stays open."""
        lines = [f"{method} {path} HTTP/1.1", "Host: docker", f"Content-Length: {len(body)}"]
        lines += [f"{name.replace('_', '-')}: {text}" for name, text in headers.items()]
        await self.say("\r\n".join([*lines, "", body]))
        return await self.answer(headless=method == "HEAD")

    async def answer(self, *, headless=False):
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode().splitlines()
        headers = dict(line.lower().split(": ", 1) for line in head[1:] if line)
        length = 0 if headless else int(headers.get("content-length", 0))
        return int(head[0].split()[1]), headers, await self.reader.readexactly(length)


@pytest.fixture
def client():
    """`async with client(app) as docker`."""
    return Client
