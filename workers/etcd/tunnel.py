"""Connects to the other members: a socket for each, whose connections go to that member by TLS.

The peer has to show a certificate of this cluster's root with the member's node ID. So an address
need not be trusted, and any one may be tried.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from random import Random
from typing import Final

from swarmd.backoff import Backoff
from swarmd.clock import Clock, time_limit
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.rpc.etcd_handover import ACCEPTED, PREFACE, enable_keepalive
from swarmd.security.certificates import NodeCertificates
from swarmd.security.tls import disable_time_checks, manager_context

log = get_logger(__name__)
_CONNECT_SECONDS: Final = 3.0
CHUNK_BYTES: Final = 256 * 1024


class Tunnels:
    """The sockets of this member's peers, as many as there are; `follow` when that changes."""

    def __init__(
        self,
        directory: Path,
        node_id: str,
        certificates: Callable[[], NodeCertificates],
        *,
        on_connected: Callable[[str, str], None],
        clock: Clock,
        rng: Random,
    ) -> None:
        """`found` is told of a member that was reached, and where; it may block."""
        self._directory = directory
        self._node_id = node_id
        self._certificates = certificates
        self._found = on_connected
        self._clock = clock
        self._random = rng
        self._failures: dict[str, Backoff] = {}
        self._servers: dict[str, asyncio.Server] = {}
        self._ways: Mapping[str, Sequence[str]] = {}
        self._led: dict[str, str] = {}  # which of them led there last

    async def update(self, ways: Mapping[str, Sequence[str]]) -> None:
        """Keep a socket for every other member, which leads to its address from now on."""
        self._led = {one: at for one, at in self._led.items() if ways.get(one) == self._ways[one]}
        self._ways = ways
        wanted = set(ways) - {self._node_id}
        for gone in set(self._servers) - wanted:
            self._servers.pop(gone).close()
            (self._directory / f"{gone}:0").unlink(missing_ok=True)
        for name in wanted - set(self._servers):
            self._servers[name] = await self._open(name)

    @property
    def unreachable(self) -> str:
        """The managers that do not answer, with their addresses; empty if all do."""
        away = sorted(name for name in self._servers if name in self._failures)
        return ", ".join(f"{name} at {self._told(name) or '?'}" for name in away)

    async def close(self) -> None:
        await self.update({})

    async def _open(self, name: str) -> asyncio.Server:
        path = self._directory / f"{name}:0"
        path.unlink(missing_ok=True)

        async def lead(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                await self._lead(name, reader, writer)
            except asyncio.CancelledError:  # with the loop; asyncio would print it for an error
                writer.close()

        return await asyncio.start_unix_server(lead, path, limit=CHUNK_BYTES)

    async def _lead(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            address, far = await self._reach(name)
        except (OSError, EOFError, ValueError, OverflowError, SwarmError) as error:
            await self._pause(name, error)
            writer.close()
            return
        if self._failures.pop(name, None):
            log.info("connected to a manager again", extra=fields(node=name, at=address))
        await relay((reader, writer), far)

    async def _reach(self, name: str) -> "tuple[str, Streams]":
        """Where it is, and the way there; raises what the last of its addresses did."""
        led = self._led.get(name, "")
        failure: Exception = OSError("its address is not known")
        for address in sorted(self._ways.get(name, ()), key=lambda one: one != led):
            try:
                async with time_limit(_CONNECT_SECONDS):
                    far = await connect(address, name, self._certificates)
            except (OSError, EOFError, ValueError, OverflowError, SwarmError) as error:
                failure = error
                continue
            if address != led:
                self._led[name] = address
                await asyncio.to_thread(self._found, name, address)
            return address, far
        raise failure

    def _told(self, name: str) -> str:
        return next(iter(self._ways.get(name, ())), "")

    async def _pause(self, name: str, error: Exception) -> None:
        """etcd tries again at once, and some ten times a second: not faster than this lets it."""
        if name not in self._failures:
            self._failures[name] = Backoff(0.05, 0.5, self._random)
            details = fields(node=name, at=self._told(name), reason=repr(error))
            log.warning("cannot reach a manager: still trying", extra=details)
        await self._clock.sleep(self._failures[name].next())


Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def connect(
    address: str, node_id: str, certificates: Callable[[], NodeCertificates]
) -> Streams:
    """Connect to that member's etcd by its manager's remote port; raises OSError, ssl.SSLError.

    The certificates are read once it answers: etcd has us try one that is away all the time.
    """
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(
        host.strip("[]"), int(port or 0), limit=CHUNK_BYTES
    )
    try:
        enable_keepalive(writer.get_extra_info("socket"))
        writer.write(PREFACE)
        await reader.readexactly(len(ACCEPTED))
        await writer.start_tls(_context(certificates()), server_hostname=node_id)
    except BaseException:
        writer.close()
        raise
    return reader, writer


@lru_cache(maxsize=1)
def _context(certificates: NodeCertificates) -> ssl.SSLContext:
    return disable_time_checks(manager_context(certificates.root_pem, certificates))


async def relay(one: Streams, other: Streams) -> None:
    """Pass bytes both ways until either side ends; then both are closed."""
    tasks = [
        asyncio.create_task(_pass(one[0], other[1])),
        asyncio.create_task(_pass(other[0], one[1])),
    ]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        for _, writer in (one, other):
            writer.close()


async def _pass(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError, ssl.SSLError):  # an end of it, as good as any
        while data := await reader.read(CHUNK_BYTES):
            writer.write(data)
            await writer.drain()
