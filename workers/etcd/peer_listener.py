"""Listener for etcd peer connections, which the manager hands over before the TLS handshake.

The manager passes each descriptor over a Unix socket that only this user can open. The listener
then verifies that the peer is a manager of this cluster.

Expired certificates of members are accepted, both here and for outgoing connections. Renewal needs
the store and therefore a quorum, so managers that were all down until their certificates expired
could otherwise never form a quorum again.
"""

import asyncio
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Collection
from functools import lru_cache
from pathlib import Path
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rpc.etcd_handover import (
    ACCEPTED,
    bind_handover_socket,
    enable_keepalive,
    receive_connections,
)
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER, Identity
from swarmd.security.tls import disable_time_checks, get_peer_identity, remote_context
from swarmd.system.network.streams import CHUNK_BYTES, Streams
from workers.etcd.tunnel import relay

log = get_logger(__name__)
_HANDSHAKE_SECONDS: Final = 5.0
MAX_PENDING_HANDSHAKES: Final = 64
_LOG_INTERVAL_SECONDS: Final = 60.0
_MAX_REASONS: Final = 3


class RejectionLog:
    """A rate-limited log of rejected connections."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._reasons: Counter[str] = Counter()
        self._added = asyncio.Event()

    def add(self, reason: object) -> None:
        self._reasons[str(reason) or "timed out"] += 1
        self._added.set()

    async def run(self) -> None:
        """Log the first rejection immediately, then at most one summary per minute."""
        while True:
            await self._added.wait()
            self._added.clear()
            most_common = self._reasons.most_common(_MAX_REASONS)
            summary = "; ".join(f"{reason} ({count} times)" for reason, count in most_common)
            details = fields(count=self._reasons.total(), reason=summary)
            log.warning("rejected etcd peer connections", extra=details)
            self._reasons.clear()
            await self._clock.sleep(_LOG_INTERVAL_SECONDS)


class PeerListener:
    """A proxy from authenticated peers to the local etcd member."""

    def __init__(
        self,
        directory: Path,
        etcd_socket: Path,
        certificates: Callable[[], NodeCertificates],
        members: Callable[[], Collection[str]],
        clock: Clock,
    ) -> None:
        self._directory = directory
        self._etcd_socket = etcd_socket
        self._certificates = certificates
        self._members = members
        self._rejections = RejectionLog(clock)
        self._handshakes: dict[asyncio.Task[None], None] = {}  # oldest first

    async def run(self) -> None:
        """Serve connections until cancelled. A failed connection does not affect the others."""
        loop = asyncio.get_running_loop()
        with bind_handover_socket(self._directory) as handoff_socket:
            readable = asyncio.Event()
            loop.add_reader(handoff_socket, readable.set)
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(self._rejections.run())
                    while True:
                        await readable.wait()
                        readable.clear()
                        for connection in receive_connections(handoff_socket):
                            group.create_task(self._serve(connection))
            finally:
                loop.remove_reader(handoff_socket)

    async def _serve(self, connection: socket.socket) -> None:
        try:
            await self._admit(connection)
        except (OSError, SwarmError) as error:
            self._rejections.add(error)

    async def _admit(self, connection: socket.socket) -> None:
        reader, writer = await self._handshake(connection)
        try:
            peer = get_peer_identity(writer.get_extra_info("ssl_object"))
            if not self._is_authorized(peer):
                self._rejections.add(_rejection_reason(peer))
                return
            etcd_streams = await asyncio.open_unix_connection(self._etcd_socket)
            await relay((reader, writer), etcd_streams)
        finally:
            writer.close()

    async def _handshake(self, connection: socket.socket) -> Streams:
        """Perform the server side of the TLS handshake. Raises OSError or SwarmError.

        The transport takes ownership of the socket. Closing it a second time could close a
        descriptor that the event loop has already reused for another connection.
        """
        loop = asyncio.get_running_loop()
        connection.setblocking(False)
        try:
            context = _tls_context(self._certificates())
            enable_keepalive(connection)
            connection.send(ACCEPTED)
        except (OSError, SwarmError):
            connection.close()
            raise
        reader = asyncio.StreamReader(limit=CHUNK_BYTES)
        protocol = asyncio.StreamReaderProtocol(reader)
        self._evict_handshakes()
        task = asyncio.current_task()
        assert task is not None
        self._handshakes[task] = None
        try:
            transport, _ = await loop.connect_accepted_socket(
                lambda: protocol,
                connection,
                ssl=context,
                ssl_handshake_timeout=_HANDSHAKE_SECONDS,
            )
        finally:
            self._handshakes.pop(task, None)
        return reader, asyncio.StreamWriter(transport, protocol, reader, loop)

    def _evict_handshakes(self) -> None:
        """Drop the oldest handshakes at the limit, since real managers authenticate promptly."""
        while len(self._handshakes) >= MAX_PENDING_HANDSHAKES:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.cancel()
            self._rejections.add("peer did not authenticate in time")

    def _is_authorized(self, peer: Identity | None) -> bool:
        local = self._certificates().identity
        return (
            peer is not None
            and peer.role == MANAGER
            and peer.cluster_id == local.cluster_id
            and peer.node_id in self._members()
        )


@lru_cache(maxsize=1)
def _tls_context(certificates: NodeCertificates) -> ssl.SSLContext:
    return disable_time_checks(remote_context(certificates))


def _rejection_reason(peer: Identity | None) -> str:
    if peer is None:
        return "peer presented no certificate"
    return f"{peer.role} {peer.node_id} of cluster {peer.cluster_id} is not a member"
