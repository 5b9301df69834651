"""The way to the leader, for the calls that only it can answer."""

import asyncio
from typing import Final

import grpc
from grpc import aio

from swarmd.clock import Clock
from swarmd.errors import NotLeaderError, UnavailableError
from swarmd.rpc.channel import FAST_KEEPALIVE, dial_manager
from swarmd.rpc.forward import LEADER_TIMEOUT_SECONDS
from swarmd.security.certificates import NodeCertificates
from swarmd.store import Store
from swarmd.store.etcd import EtcdLease
from workers.manager.quorum.addresses import AddressBook
from workers.manager.quorum.outage import OutageMonitor

_ARRIVAL_SECONDS: Final = 2.0  # of one that has the lease, and reads what was written before
_LOOK_SECONDS: Final = 0.03
_CONNECT_SECONDS: Final = 1.0
_LAST_WORDS_SECONDS: Final = 0.3


class LeaderConnection:
    """The leader as seen from a manager in a quorum, with one channel to it."""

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
        self._absent = OutageMonitor(book, lambda: self.certificates, clock)
        self._store = store
        self._clock = clock
        self._dialled: tuple[str, str, NodeCertificates] | None = None
        self._channel: aio.Channel | None = None

    @property
    def is_local(self) -> bool:
        """Whether this manager leads; the lease checks the clock, as the process may have slept."""
        return self._store.is_writable and self._lease.held

    async def run(self) -> None:
        """End the calls to a former leader: it may never answer them."""
        while True:
            await self._lease.wait_changed()
            await self._clock.sleep(_LAST_WORDS_SECONDS)
            if self._dialled is not None and self._dialled[0] != self._lease.leader:
                await self.close()

    async def find(self, *, timeout_seconds: float, forwarded: bool) -> aio.Channel | None:
        """A channel to the leader, once there is one that answers; None if this manager leads.

        `passed_on`: another manager takes this one for the leader. Raises NotLeaderError where it
        is wrong, and UnavailableError if there is no leader in time.
        """
        seconds = min(timeout_seconds, _ARRIVAL_SECONDS) if forwarded else timeout_seconds
        until = self._clock.monotonic() + seconds
        while self._clock.monotonic() < until:
            if self.is_local:
                return None
            if self._lease.leader not in {"", self._own_id}:
                if forwarded:
                    raise NotLeaderError
                if channel := await self._connected():
                    return channel
            await self.pause()
        if forwarded:
            raise NotLeaderError
        raise await self._nobody()

    async def channel(self) -> aio.Channel:
        """A channel to the leader, even if that is this manager; raises UnavailableError."""
        until = self._clock.monotonic() + LEADER_TIMEOUT_SECONDS
        while self._clock.monotonic() < until:
            if channel := await self._connected():
                return channel
            await self.pause()
        raise await self._nobody()

    async def pause(self) -> None:
        """Before the next look."""
        await self._clock.sleep(_LOOK_SECONDS)

    async def close(self) -> None:
        channel, self._channel, self._dialled = self._channel, None, None
        if channel is not None:
            await channel.close(None)

    async def _nobody(self) -> UnavailableError:
        await self._absent.refresh()
        nodes = self._store.view().nodes

        def called(node_id: str) -> str:
            node = nodes.get(node_id)
            return node.description.hostname if node and node.description.hostname else node_id

        return UnavailableError(self._absent.describe(called))

    async def _connected(self) -> aio.Channel | None:
        """A connected channel; None if there is no leader, or it does not answer in time."""
        leader = self._lease.leader
        node = self._store.view().nodes.get(leader) if leader else None
        if node is None or not node.manager_status.addr:
            return None
        wanted = (leader, node.manager_status.addr, self.certificates)
        if self._channel is None or self._dialled != wanted:
            await self.close()
            self._channel = dial_manager(wanted[1], self.certificates, FAST_KEEPALIVE)
            self._dialled = wanted
        channel = self._channel
        if channel.get_state() is grpc.ChannelConnectivity.READY:
            return channel
        return channel if await self._becomes_ready(channel) else None

    async def _becomes_ready(self, channel: aio.Channel) -> bool:
        """Whether the channel connects soon; waits no longer than this leader leads."""
        ready = asyncio.ensure_future(channel.channel_ready())
        changed = asyncio.ensure_future(self._lease.wait_changed())
        try:
            await asyncio.wait(
                (ready, changed), timeout=_CONNECT_SECONDS, return_when=asyncio.FIRST_COMPLETED
            )
            # One that was closed meanwhile, by another call, ends with an error.
            return ready.done() and not ready.cancelled() and ready.exception() is None
        finally:
            ready.cancel()
            changed.cancel()
