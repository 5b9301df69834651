"""Outgoing etcd peer connections, forwarded over TLS from one Unix socket per member.

The peer must present a certificate for the member's node ID, signed by the cluster's root CA.
Addresses therefore need not be trusted, and it is safe to try any of them.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from random import Random
from typing import Final

from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rpc.etcd_handover import ACCEPTED, PREFACE, enable_keepalive
from swarmd.security.certificates import NodeCertificates
from swarmd.security.tls import disable_time_checks, manager_context
from swarmd.system.network import streams
from swarmd.system.network.streams import CHUNK_BYTES, Streams

log = get_logger(__name__)
_CONNECT_SECONDS: Final = 3.0
_TCP_THIN_LINEAR_TIMEOUTS: Final = 16  # from linux/tcp.h


class Tunnels:
    """The local sockets that etcd connects to in order to reach its peers."""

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
        """Create the tunnels. `on_connected` receives a node ID and address, and may block."""
        self._directory = directory
        self._node_id = node_id
        self._certificates = certificates
        self._on_connected = on_connected
        self._clock = clock
        self._rng = rng
        self._failures: dict[str, Backoff] = {}
        self._servers: dict[str, asyncio.Server] = {}
        self._addresses: Mapping[str, Sequence[str]] = {}
        self._last_good: dict[str, str] = {}  # node ID -> last address that worked

    async def update(self, addresses: Mapping[str, Sequence[str]]) -> None:
        """Set the members' addresses, opening and closing sockets as needed."""
        self._last_good = {
            peer: address
            for peer, address in self._last_good.items()
            if addresses.get(peer) == self._addresses[peer]
        }
        self._addresses = addresses
        peers = set(addresses) - {self._node_id}
        for removed in set(self._servers) - peers:
            self._servers.pop(removed).close()
            (self._directory / f"{removed}:0").unlink(missing_ok=True)
        for name in peers - set(self._servers):
            self._servers[name] = await self._listen(name)

    @property
    def unreachable(self) -> str:
        """The unreachable managers and their addresses, formatted for display."""
        failing = sorted(name for name in self._servers if name in self._failures)
        return ", ".join(f"{name} at {self._primary_address(name) or '?'}" for name in failing)

    async def close(self) -> None:
        await self.update({})

    async def _listen(self, name: str) -> asyncio.Server:
        path = self._directory / f"{name}:0"
        path.unlink(missing_ok=True)

        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                await self._forward(name, reader, writer)
            except asyncio.CancelledError:  # asyncio would log this as an error at shutdown
                writer.close()

        return await asyncio.start_unix_server(handle, path, limit=CHUNK_BYTES)

    async def _forward(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            address, remote = await self._dial(name)
        except (OSError, EOFError, ValueError, OverflowError, SwarmError) as error:
            await self._back_off(name, error)
            writer.close()
            return
        if self._failures.pop(name, None):
            log.info("reconnected to manager", extra=fields(node=name, at=address))
        await relay((reader, writer), remote)

    async def _dial(self, name: str) -> tuple[str, Streams]:
        """Try each address of a member. Raises the last error if none of them works."""
        last_good = self._last_good.get(name, "")
        failure: Exception = OSError("no known address")
        for address in sorted(
            self._addresses.get(name, ()), key=lambda candidate: candidate != last_good
        ):
            try:
                async with time_limit(_CONNECT_SECONDS):
                    remote = await connect(address, name, self._certificates)
            except (OSError, EOFError, ValueError, OverflowError, SwarmError) as error:
                failure = error
                continue
            if address != last_good:
                self._last_good[name] = address
                await asyncio.to_thread(self._on_connected, name, address)
            return address, remote
        raise failure

    def _primary_address(self, name: str) -> str:
        return next(iter(self._addresses.get(name, ())), "")

    async def _back_off(self, name: str, error: Exception) -> None:
        """Delay after a failure, because etcd would otherwise retry about ten times a second."""
        if name not in self._failures:
            self._failures[name] = Backoff(0.05, 0.5, self._rng)
            details = fields(node=name, at=self._primary_address(name), reason=repr(error))
            log.warning("cannot reach manager; retrying", extra=details)
        await self._clock.sleep(self._failures[name].next())


async def connect(
    address: str, node_id: str, certificates: Callable[[], NodeCertificates]
) -> Streams:
    """Connect to a member through its manager's remote port. Raises OSError or ssl.SSLError.

    Certificates are loaded only after the peer responds, because etcd retries unreachable peers
    constantly.
    """
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(
        host.strip("[]"), int(port or 0), limit=CHUNK_BYTES
    )
    try:
        enable_keepalive(writer.get_extra_info("socket"))
        writer.write(PREFACE)
        await reader.readexactly(len(ACCEPTED))
        await writer.start_tls(_tls_context(certificates()), server_hostname=node_id)
    except BaseException:
        writer.close()
        raise
    return reader, writer


@lru_cache(maxsize=1)
def _tls_context(certificates: NodeCertificates) -> ssl.SSLContext:
    return disable_time_checks(manager_context(certificates.root_pem, certificates))


async def relay(first: Streams, second: Streams) -> None:
    """Relay a connection, without TCP's exponential backoff for the first retransmissions.

    Otherwise, a few lost packets in a row stall a connection for longer than an election timeout.
    """
    for _, writer in (first, second):
        if (connection := writer.get_extra_info("socket")) is not None:
            with contextlib.suppress(OSError):  # a Unix socket, or already closed
                _use_linear_timeouts(connection)
    await streams.relay(first, second)


def _use_linear_timeouts(connection: socket.socket) -> None:
    connection.setsockopt(socket.IPPROTO_TCP, _TCP_THIN_LINEAR_TIMEOUTS, 1)
    # The option has no effect in the initial slow start, which BBR never leaves on a connection
    # with little traffic. Reno leaves it at the first loss, and is available to every user.
    if connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).startswith(b"bbr"):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")
