"""Tests for connecting to a manager without ALPN, like SwarmKit after a certificate renewal."""

import asyncio
import contextlib
import math

import pytest
from grpc import aio

from swarmd.errors import NoHttp2Error, SwarmError, UnavailableError
from swarmd.rpc import acceptor
from swarmd.rpc.channel import dial_control, dial_manager, dial_to_join, fetch_root
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.tunnel import Tunnels
from swarmd.security.root_ca import digest
from swarmd.security.tls import manager_context
from tests.integration.rpc.probe import CALLERS, FOREIGN_ROOT, NOW, SERVER_CERTIFICATES, get_root
from tests.unit.security.builders import make_certificates

WORKER = CALLERS["worker"]


@pytest.fixture
def no_alpn(server, remote):
    """Stop the server from offering HTTP/2, and return its address."""
    server._acceptor.remote_tls.set_alpn_protocols(["another"])
    return remote


@pytest.fixture
def tunnels():
    return Tunnels()


@contextlib.asynccontextmanager
async def open_channel(tunnels, address, certificates=WORKER):
    """Open a channel in the same way as the agent."""
    root = certificates.root_pem
    async with tunnels.channel(
        address,
        lambda: dial_manager(address, certificates),
        lambda: manager_context(root, certificates),
    ) as channel:
        yield channel


async def call(channel):
    try:
        return await get_root(channel)
    except aio.AioRpcError as error:
        raise from_rpc_error(error) from error


async def expect_failure(tunnels, address, certificates=WORKER):
    """Make a call that must fail, and return its error."""
    with pytest.raises(SwarmError) as caught:
        async with open_channel(tunnels, address, certificates) as channel:
            await call(channel)
    return caught.value


async def test_tunnel_is_used_after_first_failure(no_alpn, tunnels, probe):
    assert isinstance(await expect_failure(tunnels, no_alpn), NoHttp2Error)
    for _ in range(2):
        async with open_channel(tunnels, no_alpn) as channel:
            assert b"x" * 100 == await call(channel)
    assert ["w", "w"] == [caller.node_id for caller in probe.callers]


async def test_tunnel_rejects_untrusted_root(server, no_alpn, tunnels, probe):
    await expect_failure(tunnels, no_alpn)
    foreign = make_certificates(FOREIGN_ROOT, NOW, node_id="w")
    error = await expect_failure(tunnels, no_alpn, foreign)
    assert isinstance(error, UnavailableError)
    assert "certificate verify failed" in str(error)
    assert [] == probe.callers


async def test_tunnel_rejects_worker_certificate(server, no_alpn, tunnels, probe):
    await expect_failure(tunnels, no_alpn)
    server.set_certificates(WORKER)
    server._acceptor.remote_tls.set_alpn_protocols(["another"])
    assert "certificate verify failed" in str(await expect_failure(tunnels, no_alpn))
    assert [] == probe.callers


async def test_tunnel_is_dropped_once_alpn_works(server, no_alpn, tunnels):
    await expect_failure(tunnels, no_alpn)
    server.set_certificates(SERVER_CERTIFICATES)
    async with open_channel(tunnels, no_alpn) as channel:
        await call(channel)
    assert set() == tunnels._needed


async def test_unreachable_manager_raises_unavailable(no_alpn, tunnels):
    tunnels._needed.add("127.0.0.1:1")
    error = await expect_failure(tunnels, "127.0.0.1:1")
    assert isinstance(error, UnavailableError)
    assert "127.0.0.1:1" in str(error)


async def test_node_can_join_through_tunnel(no_alpn, tunnels):
    def dial(address, root):
        return tunnels.channel(
            address, lambda: dial_to_join(address, root), lambda: manager_context(root)
        )

    root_pem = b"x" * 100
    with pytest.raises(NoHttp2Error):
        await fetch_root(no_alpn, digest(root_pem), dial)
    assert root_pem == await fetch_root(no_alpn, digest(root_pem), dial)


async def test_closing_channel_closes_connection(server, no_alpn, tunnels, monkeypatch):
    monkeypatch.setattr(acceptor, "_SWEEPS_TO_CLOSE", math.inf)  # the server would hide a leak
    await expect_failure(tunnels, no_alpn)
    async with open_channel(tunnels, no_alpn) as channel:
        await call(channel)
        assert server._acceptor._clients  # can include the failed one, which grpcio closes later
    async with asyncio.timeout(60):
        while server._acceptor._clients:  # noqa: ASYNC110 - no event to wait for
            await asyncio.sleep(0.01)


async def test_control_socket_uses_tunnel(server, control, probe):
    server._acceptor.local_tls.set_alpn_protocols(["another"])
    async with await dial_control(control) as channel:
        assert b"x" * 100 == await call(channel)
    assert probe.callers[-1].local
