"""Which managers come in to this one's etcd, and whom strangers keep out: nobody."""

import asyncio
import contextlib
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmd.clock import SystemClock
from swarmd.rpc.etcd_handover import ACCEPTED, HANDOVER_SOCKET, PREFACE, send_connection
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import WORKER
from swarmd.security.root_ca import RootCA
from tests.unit.security.builders import make_certificates
from workers.etcd.peer_listener import MAX_PENDING_HANDSHAKES, PeerListener
from workers.etcd.tunnel import connect

NOW = time.time()
LONG_AGO = NOW - 120 * 24 * 3600
ROOT = RootCA.create(LONG_AGO)
OWN = make_certificates(ROOT, LONG_AGO, node_id="own")
_GREETING = b"this is etcd"


@pytest.fixture
async def address() -> AsyncIterator[str]:
    """Of a port whose connections are handed over to a door with an etcd behind it."""

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(_GREETING)
        await reader.read()
        writer.close()

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert PREFACE == await reader.readexactly(len(PREFACE))
        send_connection(writer.get_extra_info("socket").fileno(), directory / HANDOVER_SOCKET)
        writer.transport.abort()

    with tempfile.TemporaryDirectory(prefix="swd") as name:
        directory = Path(name)
        etcd = await asyncio.start_unix_server(greet, directory / "own:0")
        port = await asyncio.start_server(pass_on, "127.0.0.1", 0)
        door = PeerListener(
            directory, directory / "own:0", lambda: OWN, lambda: ["m", "own"], SystemClock()
        )
        running = asyncio.create_task(door.run())
        await asyncio.sleep(0)  # by then it is there
        assert (directory / HANDOVER_SOCKET).exists()
        yield f"127.0.0.1:{port.sockets[0].getsockname()[1]}"
        running.cancel()
        await asyncio.wait([running])
        port.close()
        etcd.close()


async def enters(address: str, certificates: NodeCertificates) -> bool:
    """Whether that node reaches the etcd behind the door."""
    reader, writer = await connect(address, "own", lambda: certificates)
    try:
        return _GREETING == await reader.read(len(_GREETING))
    except OSError:
        return False
    finally:
        writer.close()


async def test_a_member_comes_in_also_with_a_certificate_that_ran_out(address: str):
    assert await enters(address, make_certificates(ROOT, NOW, node_id="m"))
    assert await enters(address, make_certificates(ROOT, LONG_AGO, node_id="m"))


@pytest.mark.parametrize(
    "stranger",
    [
        make_certificates(ROOT, NOW, node_id="removed"),
        make_certificates(ROOT, NOW, node_id="m", role=WORKER),
        make_certificates(ROOT, NOW, node_id="m", cluster_id="another"),
        make_certificates(RootCA.create(NOW), NOW, node_id="m", trusts=ROOT),
    ],
    ids=["no member", "a worker", "another cluster", "another root"],
)
async def test_nobody_else_does(address: str, stranger: NodeCertificates):
    assert not await enters(address, stranger)


async def test_strangers_that_say_nothing_keep_no_manager_out(address: str):
    host, _, port = address.partition(":")
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(MAX_PENDING_HANDSHAKES + 6):
            reader, writer = await asyncio.open_connection(host, int(port))
            stack.callback(writer.close)
            writer.write(PREFACE)
            assert ACCEPTED == await reader.readexactly(1)
        assert await enters(address, make_certificates(ROOT, NOW, node_id="m"))
