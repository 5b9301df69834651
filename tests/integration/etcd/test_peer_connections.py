"""Tests for authenticating incoming etcd peer connections."""

import asyncio
import contextlib
import socket
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmd.common.clock import SystemClock
from swarmd.rpc.etcd_handover import ACCEPTED, HANDOVER_SOCKET, PREFACE, send_connection
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import WORKER
from swarmd.security.root_ca import RootCA
from tests.unit.security.builders import make_certificates
from workers.etcd.peer_listener import MAX_PENDING_HANDSHAKES, PeerListener
from workers.etcd.tunnel import connect, relay

NOW = time.time()
LONG_AGO = NOW - 120 * 24 * 3600
ROOT = RootCA.create(LONG_AGO)
LOCAL_CERTIFICATES = make_certificates(ROOT, LONG_AGO, node_id="own")
_GREETING = b"this is etcd"


@pytest.fixture
async def address() -> AsyncIterator[str]:
    """Yield an address whose connections are handed to a PeerListener in front of a fake etcd."""

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(_GREETING)
        await reader.read()
        writer.close()

    async def hand_over(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert PREFACE == await reader.readexactly(len(PREFACE))
        send_connection(writer.get_extra_info("socket").fileno(), directory / HANDOVER_SOCKET)
        writer.transport.abort()

    with tempfile.TemporaryDirectory(prefix="swd") as name:
        directory = Path(name)
        etcd = await asyncio.start_unix_server(greet, directory / "own:0")
        port = await asyncio.start_server(hand_over, "127.0.0.1", 0)
        listener = PeerListener(
            directory,
            directory / "own:0",
            lambda: LOCAL_CERTIFICATES,
            lambda: ["m", "own"],
            SystemClock(),
        )
        task = asyncio.create_task(listener.run())
        await asyncio.sleep(0)  # let the listener bind its socket
        assert (directory / HANDOVER_SOCKET).exists()
        yield f"127.0.0.1:{port.sockets[0].getsockname()[1]}"
        task.cancel()
        await asyncio.wait([task])
        port.close()
        etcd.close()


async def can_connect(address: str, certificates: NodeCertificates) -> bool:
    """Return whether a node with these certificates can reach etcd."""
    reader, writer = await connect(address, "own", lambda: certificates)
    try:
        return _GREETING == await reader.read(len(_GREETING))
    except OSError:
        return False
    finally:
        writer.close()


async def test_member_is_accepted_even_with_expired_certificate(address: str):
    assert await can_connect(address, make_certificates(ROOT, NOW, node_id="m"))
    assert await can_connect(address, make_certificates(ROOT, LONG_AGO, node_id="m"))


@pytest.mark.parametrize(
    "certificates",
    [
        make_certificates(ROOT, NOW, node_id="removed"),
        make_certificates(ROOT, NOW, node_id="m", role=WORKER),
        make_certificates(ROOT, NOW, node_id="m", cluster_id="another"),
        make_certificates(RootCA.create(NOW), NOW, node_id="m", trusts=ROOT),
    ],
    ids=["no member", "a worker", "another cluster", "another root"],
)
async def test_non_member_is_rejected(address: str, certificates: NodeCertificates):
    assert not await can_connect(address, certificates)


async def test_idle_connections_do_not_block_members(address: str):
    host, _, port = address.partition(":")
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(MAX_PENDING_HANDSHAKES + 6):
            reader, writer = await asyncio.open_connection(host, int(port))
            stack.callback(writer.close)
            writer.write(PREFACE)
            assert ACCEPTED == await reader.readexactly(1)
        assert await can_connect(address, make_certificates(ROOT, NOW, node_id="m"))


async def test_relay_replaces_bbr_which_disables_linear_timeouts(address: str):
    streams = await connect(address, "own", lambda: LOCAL_CERTIFICATES)
    with streams[1].get_extra_info("socket").dup() as connection:
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"bbr")
        except OSError:
            streams[1].close()
            pytest.skip("BBR is not available")
        near, far = socket.socketpair()
        far.close()
        await relay(streams, await asyncio.open_unix_connection(sock=near))
        algorithm = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16)
    assert b"reno" == algorithm.rstrip(b"\0")
