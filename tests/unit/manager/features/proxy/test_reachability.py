"""The leader's own challenge, against servers that are not nodes."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from swarmd.api.protos.proxy_pb2 import Domain
from swarmd.rules.networking import proxy_settings
from workers.manager.features.proxy import reachability

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 51\r\n\r\nTOKEN.account"


@contextlib.asynccontextmanager
async def serve(monkeypatch, response: bytes, address="127.0.0.1") -> AsyncIterator[list[bytes]]:
    """Answer on both ports of every name, and never close a connection first."""
    received = []

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            received.append(request := await reader.read(4096))
            token = request.partition(b" HTTP")[0].rpartition(b"/")[2]
            writer.write(response.replace(b"PORT", b"%d" % port).replace(b"TOKEN", token))
            await reader.read()

    async with await asyncio.start_server(handle, "127.0.0.1") as server:
        port = server.sockets[0].getsockname()[1]
        monkeypatch.setattr(proxy_settings, "PORTS", (port, port))
        monkeypatch.setattr(reachability, "_resolve", lambda _: [address])
        yield received


RESPONSES = {
    "node": OK,
    "other cluster": OK.replace(b"account", b"another"),
    "not HTTP": b"SSH-2.0\r\n\r\n",
    "endless": b"HTTP/1.1 200 OK\r\n\r\n" + bytes(100_000),
    "silent": b"",
    "redirect": (
        b"HTTP/1.1 302 Found\r\nContent-Length: 0\r\nLocation: http://127.0.0.1:PORT/other\r\n\r\n"
    ),
}


@pytest.mark.parametrize("kind", RESPONSES)
async def test_only_a_node_counts(monkeypatch, kind: str):
    monkeypatch.setattr(reachability, "_is_remote", lambda _: True)
    monkeypatch.setattr(reachability, "_TIMEOUT_SECONDS", 0.1 if kind == "silent" else None)
    async with serve(monkeypatch, RESPONSES[kind]) as received:
        reach = await reachability.check("shop.test", "account")

    assert reach == (Domain.ALL_ADDRESSES if kind == "node" else Domain.NO_ADDRESS)
    assert b"/other" not in b"".join(received)


@pytest.mark.parametrize("address", ["127.0.0.1", "::ffff:127.0.0.1"])
async def test_loopback_address_gets_no_request(monkeypatch, address: str):
    async with serve(monkeypatch, OK, address) as received:
        assert await reachability.check("shop.test", "account") == Domain.NO_ADDRESS
    assert received == []
