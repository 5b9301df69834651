"""The connection to the leader, for calls that only the leader can handle."""

from typing import Final

import grpc
from grpc import aio

from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks, wait_any
from swarmd.errors import NotLeaderError, UnavailableError
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.forward import LEADER_TIMEOUT_SECONDS
from swarmd.security.certificates import NodeCertificates
from swarmd.store import Store
from swarmd.store.etcd import EtcdLease
from workers.manager.membership.quorum.addresses import AddressBook
from workers.manager.membership.quorum.outage import OutageMonitor

_TAKEOVER_SECONDS: Final = 2.0  # time for a new leader to catch up after winning the lease
_POLL_SECONDS: Final = 0.03
_CONNECT_SECONDS: Final = 1.0
_DRAIN_SECONDS: Final = 0.3
# Closing the connection fails all forwarded calls, so the timeout allows for repeated packet loss.
# A dead leader is detected sooner, when its lease expires.
_CHANNEL_OPTIONS: Final = {
    "grpc.keepalive_time_ms": 2_000,
    "grpc.keepalive_timeout_ms": 8_000,
    "grpc.min_reconnect_backoff_ms": 4_000,  # gRPC uses this as the connect timeout
    "grpc.max_reconnect_backoff_ms": 1_000,
}


class LeaderConnection:
    """A quorum member's channel to the current leader."""

    def __init__(
        self,
        lease: EtcdLease,
        store: Store,
        book: AddressBook,
        certificates: NodeCertificates,
        clock: Clock,
    ) -> None:
        self.certificates = certificates
        self._own_id = certificates.identity.node_id
        self._lease = lease
        self._outage = OutageMonitor(book, lambda: self.certificates, clock)
        self._store = store
        self._clock = clock
        self._target: tuple[str, str, NodeCertificates] | None = None
        self._channel: aio.Channel | None = None

    @property
    def is_local(self) -> bool:
        """Whether this manager leads. The lease is rechecked in case the process was paused."""
        return self._store.is_writable and self._lease.held

    @property
    def version(self) -> int:
        return self._store.version

    async def catch_up(self, version: int) -> None:
        if self._store.version < version:
            async with self._store.pause_writes():  # waits for the commit in progress
                pass

    async def run(self) -> None:
        """Close the channel after a leader change, since pending calls may never complete."""
        while True:
            await self._lease.wait_changed()
            await self._clock.sleep(_DRAIN_SECONDS)
            if self._target is not None and self._target[0] != self._lease.leader:
                await self.close()

    async def find(self, *, timeout_seconds: float, forwarded: bool) -> aio.Channel | None:
        """Wait for a reachable leader and return its channel, or None if this manager leads.

        A call is never forwarded twice: if another manager forwarded it and this one is not the
        leader, NotLeaderError is raised. Otherwise, a timeout raises UnavailableError.
        """
        seconds = min(timeout_seconds, _TAKEOVER_SECONDS) if forwarded else timeout_seconds
        deadline = self._clock.monotonic() + seconds
        while self._clock.monotonic() < deadline:
            if self.is_local:
                return None
            if self._lease.leader not in {"", self._own_id}:
                if forwarded:
                    raise NotLeaderError
                if channel := await self._connect():
                    return channel
            await self.pause()
        if forwarded:
            raise NotLeaderError
        raise await self._no_leader_error()

    async def channel(self) -> aio.Channel:
        """Return a channel to the leader, even if it is this manager. Raises UnavailableError."""
        deadline = self._clock.monotonic() + LEADER_TIMEOUT_SECONDS
        while self._clock.monotonic() < deadline:
            if channel := await self._connect():
                return channel
            await self.pause()
        raise await self._no_leader_error()

    async def pause(self) -> None:
        """Sleep before the next attempt."""
        await self._clock.sleep(_POLL_SECONDS)

    async def close(self) -> None:
        channel, self._channel, self._target = self._channel, None, None
        if channel is not None:
            await channel.close(None)

    async def _no_leader_error(self) -> UnavailableError:
        await self._outage.refresh()
        nodes = self._store.view().nodes

        def display_name(node_id: str) -> str:
            node = nodes.get(node_id)
            return node.description.hostname if node and node.description.hostname else node_id

        return UnavailableError(self._outage.describe(display_name))

    async def _connect(self) -> aio.Channel | None:
        """Return a connected channel, or None if there is no reachable leader."""
        leader = self._lease.leader
        node = self._store.view().nodes.get(leader) if leader else None
        if node is None or not node.manager_status.addr:
            return None
        target = (leader, node.manager_status.addr, self.certificates)
        if self._channel is None or self._target != target:
            await self.close()
            self._channel = dial_manager(target[1], self.certificates, _CHANNEL_OPTIONS)
            self._target = target
        channel = self._channel
        if channel.get_state() is grpc.ChannelConnectivity.READY:
            return channel
        return channel if await self._wait_ready(channel) else None

    async def _wait_ready(self, channel: aio.Channel) -> bool:
        """Return whether the channel connects before the timeout or a leader change."""
        async with OwnedTasks() as owned:
            ready = owned.start(channel.channel_ready())
            await wait_any((ready, owned.start(self._lease.wait_changed())), _CONNECT_SECONDS)
            # The wait fails if another call has closed the channel.
            return ready.done() and not ready.cancelled() and ready.exception() is None
