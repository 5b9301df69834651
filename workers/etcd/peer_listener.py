"""Accepts connections of other members' etcd, which the manager worker hands over before TLS.

The manager passes the descriptor over a unix socket in this directory, which only our user can
open. This side then checks that the peer is a manager of this cluster.

An expired certificate is accepted here, and on the way out (tunnel.py), if it is a member's.
Renewing one needs the store, and so the quorum: managers that were all down for longer than their
certificates last could never form one again.
"""

import asyncio
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Collection
from functools import lru_cache
from pathlib import Path
from typing import Final

from swarmd.clock import Clock
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.rpc.etcd_handover import (
    ACCEPTED,
    bind_handover_socket,
    enable_keepalive,
    receive_connections,
)
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER, Identity
from swarmd.security.tls import disable_time_checks, get_peer_identity, remote_context
from workers.etcd.tunnel import CHUNK_BYTES, Streams, relay

log = get_logger(__name__)
_HANDSHAKE_SECONDS: Final = 5.0
MAX_PENDING_HANDSHAKES: Final = 64
_TELL_SECONDS: Final = 60.0
_MOST_REASONS: Final = 3


class RejectionLog:
    """Connections that came to nothing: the first is told at once, the others as their number."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._reasons: Counter[str] = Counter()
        self._news = asyncio.Event()

    def add(self, reason: object) -> None:
        self._reasons[str(reason) or "no answer in time"] += 1
        self._news.set()

    async def run(self) -> None:
        """Say so, once a minute at most, until cancelled."""
        while True:
            await self._news.wait()
            self._news.clear()
            worst = self._reasons.most_common(_MOST_REASONS)
            why = "; ".join(f"{reason} ({count} times)" for reason, count in worst)
            details = fields(count=self._reasons.total(), reason=why)
            log.warning("refused connections to the quorum", extra=details)
            self._reasons.clear()
            await self._clock.sleep(_TELL_SECONDS)


class PeerListener:
    """Takes connections as long as `run` does."""

    def __init__(
        self,
        directory: Path,
        own: Path,
        certificates: Callable[[], NodeCertificates],
        members: Callable[[], Collection[str]],
        clock: Clock,
    ) -> None:
        self._directory = directory
        self._own = own
        self._certificates = certificates
        self._members = members
        self._refusals = RejectionLog(clock)
        self._unproved: dict[asyncio.Task[None], None] = {}  # the oldest first

    async def run(self) -> None:
        """Take what is handed over until cancelled; a connection that fails ends alone."""
        loop = asyncio.get_running_loop()
        with bind_handover_socket(self._directory) as door:
            readable = asyncio.Event()
            loop.add_reader(door, readable.set)
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(self._refusals.run())
                    while True:
                        await readable.wait()
                        readable.clear()
                        for taken in receive_connections(door):
                            group.create_task(self._serve(taken))
            finally:
                loop.remove_reader(door)

    async def _serve(self, taken: socket.socket) -> None:
        try:
            await self._admit(taken)
        except (OSError, SwarmError) as error:
            self._refusals.add(error)

    async def _admit(self, taken: socket.socket) -> None:
        reader, writer = await self._proved(taken)
        try:
            shown = get_peer_identity(writer.get_extra_info("ssl_object"))
            if not self._may_enter(shown):
                self._refusals.add(_objection(shown))
                return
            own = await asyncio.open_unix_connection(self._own)
            await relay((reader, writer), own)
        finally:
            writer.close()

    async def _proved(self, taken: socket.socket) -> Streams:
        """TLS on it, ours the server's side; raises OSError, SwarmError.

        From here on the transport closes it. A second close would take the number from under the
        loop, which may have it for the next connection by then.
        """
        loop = asyncio.get_running_loop()
        taken.setblocking(False)
        try:
            context = _context(self._certificates())
            enable_keepalive(taken)
            taken.send(ACCEPTED)
        except (OSError, SwarmError):
            taken.close()
            raise
        reader = asyncio.StreamReader(limit=CHUNK_BYTES)
        protocol = asyncio.StreamReaderProtocol(reader)
        self._make_room()
        task = asyncio.current_task()
        assert task is not None
        self._unproved[task] = None
        try:
            transport, _ = await loop.connect_accepted_socket(
                lambda: protocol,
                taken,
                ssl=context,
                ssl_handshake_timeout=_HANDSHAKE_SECONDS,
            )
        finally:
            self._unproved.pop(task, None)
        return reader, asyncio.StreamWriter(transport, protocol, reader, loop)

    def _make_room(self) -> None:
        """A manager proves itself at once: whoever has been silent for longest is none."""
        while len(self._unproved) >= MAX_PENDING_HANDSHAKES:
            oldest = next(iter(self._unproved))
            del self._unproved[oldest]
            oldest.cancel()
            self._refusals.add("it did not authenticate in time")

    def _may_enter(self, shown: Identity | None) -> bool:
        ours = self._certificates().identity
        return (
            shown is not None
            and shown.role == MANAGER
            and shown.cluster_id == ours.cluster_id
            and shown.node_id in self._members()
        )


@lru_cache(maxsize=1)
def _context(certificates: NodeCertificates) -> ssl.SSLContext:
    return disable_time_checks(remote_context(certificates))


def _objection(shown: Identity | None) -> str:
    if shown is None:
        return "it showed no certificate"
    return f"{shown.role} {shown.node_id} of cluster {shown.cluster_id} is not a member"
