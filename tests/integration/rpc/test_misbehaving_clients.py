"""Tests that idle, malformed and outdated clients do not block valid ones."""

import asyncio
import contextlib
import itertools
import os
import socket
import ssl
import warnings

import pytest
from grpc import aio

from swarmd import api
from swarmd.api.protos.ca_pb2_grpc import NodeCAStub
from swarmd.rpc import acceptor
from swarmd.rpc.channel import dial_manager
from tests.integration.rpc.probe import (
    CALLERS,
    ROOT,
    dial_anonymous,
    get_root,
)


def make_client_hello(context: ssl.SSLContext) -> bytes:
    outgoing = ssl.MemoryBIO()
    client = context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="swarm-manager")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


HELLO = make_client_hello(ssl.create_default_context())


@pytest.mark.parametrize(
    "opening",
    [b"", HELLO[: len(HELLO) // 2], HELLO[:1], b"GET / HTTP/1.1\r\n\r\n", os.urandom(4096)],
    ids=["silent", "half a hello", "a byte", "http", "noise"],
)
async def test_stalled_handshakes_do_not_block_valid_client(server, remote, opening):
    async with stalled_clients(server.port, 200, opening):
        async with asyncio.timeout(60):
            async with dial_manager(remote, CALLERS["worker"]) as channel:
                assert 100 == len(await get_root(channel))


async def test_handshakes_over_limit_are_evicted(server, remote, monkeypatch):
    monkeypatch.setattr(acceptor, "MAX_HANDSHAKES", 20)
    async with stalled_clients(server.port, 30):
        async with asyncio.timeout(8):
            async with dial_manager(remote, CALLERS["worker"]) as channel:
                assert 100 == len(await get_root(channel))


async def test_anonymous_clients_over_limit_are_evicted(server, remote, monkeypatch):
    monkeypatch.setattr(acceptor, "MAX_ANONYMOUS_CLIENTS", 5)
    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(dial_anonymous(remote)) for _ in range(12)]
        for client in clients:
            assert 100 == len(await get_root(client))
        assert 5 == len(server._acceptor._anonymous)
        async with dial_manager(remote, CALLERS["worker"]) as channel:
            assert 100 == len(await get_root(channel))
        assert 100 == len(await get_root(clients[0]))  # an evicted client can reconnect


async def test_anonymous_requests_have_small_size_limit(remote):
    async with dial_anonymous(remote) as channel:
        for size, code in ((60_000, "UNIMPLEMENTED"), (1 << 20, "RESOURCE_EXHAUSTED")):
            request = api.IssueNodeCertificateRequest(csr=b"x" * size)
            with pytest.raises(aio.AioRpcError) as caught:
                await NodeCAStub(channel).IssueNodeCertificate(request, timeout=10)
            assert code == caught.value.code().name


async def test_handshake_times_out(server, monkeypatch):
    monkeypatch.setattr(acceptor, "HANDSHAKE_TIMEOUT_SECONDS", 0.1)
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    async with asyncio.timeout(60):
        assert b"" == await reader.read()
    writer.close()


async def test_oversized_handshake_is_dropped(server):
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    record = b"\x16\x03\x01\x40\x00" + b"\x01\x00\xff\xff" + b"\0" * (0x4000 - 4)
    async with asyncio.timeout(60):
        with contextlib.suppress(ConnectionError):
            for _ in itertools.repeat(None, 64):
                writer.write(record)
                await writer.drain()
            await reader.read()
    writer.close()


@contextlib.asynccontextmanager
async def stalled_clients(port: int, size: int, opening: bytes = b""):
    """Connect `size` clients that send `opening` and then stay idle."""
    loop = asyncio.get_running_loop()
    clients = [socket.socket() for _ in range(size)]
    try:
        for client in clients:
            client.setblocking(False)
            await loop.sock_connect(client, ("127.0.0.1", port))
            await loop.sock_sendall(client, opening)
        yield
    finally:
        for client in clients:
            client.close()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_supported_tls_versions_negotiate_h2(server, version):
    context = client_context(version)
    context.set_alpn_protocols(["h2"])
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", server.port, ssl=context, server_hostname="swarm-manager"
    )
    tls = writer.get_extra_info("ssl_object")
    assert "h2" == tls.selected_alpn_protocol()
    assert b"\x00" == await reader.readexactly(1)  # the server's settings frame comes first
    writer.close()


async def test_tls_1_1_is_rejected(server):
    context = client_context(ssl.TLSVersion.TLSv1_1)
    context.set_ciphers("ALL:@SECLEVEL=0")
    with pytest.raises((ssl.SSLError, ConnectionError)):
        await asyncio.open_connection("127.0.0.1", server.port, ssl=context, server_hostname="x")


def client_context(version: ssl.TLSVersion) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=ROOT.certificate_pem.decode())
    if version < ssl.TLSVersion.TLSv1_2:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with warnings.catch_warnings(category=DeprecationWarning, action="ignore"):
        context.maximum_version = version
    return context
