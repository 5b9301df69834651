"""Leader election through an etcd key that is attached to the leader's lease.

The key is deleted when the lease is revoked or expires. If the manager process dies, the etcd
subprocess sees its guard connection close and revokes the lease immediately.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from functools import partial
from random import Random
from typing import Final

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks, Watched, time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnavailableError
from swarmd.store.etcd.client import EtcdClient
from swarmd.store.etcd.hedging import ATTEMPT_TIMEOUT_SECONDS, hedge
from swarmd.store.etcd.keepalive import KeepaliveThread
from swarmd.store.etcd.keys import DATA_KEYS, LEADER, VERSION

log = get_logger(__name__)
GUARD_SOCKET: Final = "will"  # file name of the LeaseGuard socket, next to etcd's own socket
_VACANT: Final = etcd.Compare(
    result=etcd.Compare.EQUAL, target=etcd.Compare.CREATE, key=LEADER, create_revision=0
)
_REVOKE_TIMEOUT_SECONDS: Final = 1.0
_STEP_DOWN_SECONDS: Final = 2.0
_LEADER_POLL_SECONDS: Final = 5.0
_MAX_RETRY_DELAY_SECONDS: Final = 0.05


class EtcdLease:
    """One node's part in the election. An unresponsive leader is replaced after `ttl` seconds."""

    def __init__(
        self, client: EtcdClient, node_id: str, ttl: int, clock: Clock, rng: Random
    ) -> None:
        self._client = client
        self._node_id = node_id
        self._ttl = ttl
        self._clock = clock
        self._rng = rng
        self._keepalive: KeepaliveThread | None = None
        self._lost = asyncio.Event()
        self._campaign_delay = 0.0
        self._leader = Watched("")
        self.fence = 0  # the revision at which this manager created the election key
        self.version = 0  # the store version at that revision
        self.data_keys: etcd.KeyValue | None = None  # the key record at that revision

    @property
    def held(self) -> bool:
        return self.remaining > 0

    @property
    def remaining(self) -> float:
        """Seconds for which the lease is guaranteed to be held; 0 if it is not held."""
        if self._keepalive is None or self._lost.is_set():
            return 0.0
        return max(0.0, self._keepalive.remaining)

    @property
    def lost(self) -> asyncio.Event:
        return self._lost

    @property
    def leader(self) -> str:
        """The node ID of the last leader seen; empty if unknown."""
        return self._leader.value

    async def wait_changed(self) -> None:
        """Wait until `leader` changes."""
        await self._leader.next.wait()

    def step_down(self) -> None:
        """Give up leadership and delay this manager's next campaign."""
        self._campaign_delay = _STEP_DOWN_SECONDS
        self._lost.set()

    def mark_lost(self) -> None:
        """Record that the lease is lost, so that this manager stops writing."""
        self._lost.set()

    @contextlib.asynccontextmanager
    async def hold(self) -> AsyncIterator[None]:
        """Wait to be elected, and revoke the lease at the end of the block."""
        lease = await self._campaign()
        try:
            async with OwnedTasks() as owned:
                _ = owned.start(self._guard(lease))
                yield
        finally:
            assert self._keepalive is not None
            self._keepalive.stop()
            self._keepalive = None
            self._leader.set("")
            with contextlib.suppress(SwarmError, TimeoutError):  # the lease expires soon anyway
                async with time_limit(_REVOKE_TIMEOUT_SECONDS):
                    await self._client.revoke(lease)

    async def _guard(self, lease: int) -> None:
        """Register the lease with the etcd subprocess, which revokes it if this process exits."""
        backoff = Backoff(0.1, 5.0, self._rng)
        path = self._client.socket.with_name(GUARD_SOCKET)
        while True:
            try:
                reader, writer = await asyncio.open_unix_connection(path)
                with contextlib.closing(writer):
                    backoff.reset()
                    writer.write(b"%d\n" % lease)
                    await reader.read()  # register again when the etcd subprocess restarts
            except OSError as error:
                log.debug(
                    "cannot register the leader lease for release", extra=fields(reason=error)
                )
            await self._clock.sleep(backoff.next())

    async def _campaign(self) -> int:
        backoff = Backoff(0.1, 1.0, self._rng)
        initial_delay, self._campaign_delay = self._campaign_delay, 0.0
        await self._clock.sleep(initial_delay)
        while True:
            try:
                await self._wait_vacant()
                lease = await self._try_acquire()
                if lease:
                    return lease
                backoff.reset()
                await self._clock.sleep(backoff.next())  # this host's etcd may be behind
            except SwarmError as error:
                delay = backoff.next()
                log.warning(
                    "leader election failed: retrying",
                    extra=fields(reason=error, retry_seconds=delay),
                )
                await self._clock.sleep(delay)

    async def _wait_vacant(self) -> None:
        """Wait until the local etcd member has no election key."""
        while True:
            leader, revision = await self._client.get_local(LEADER)
            if leader is not None and leader.value.decode() == self._node_id:
                # This manager could not revoke the lease of its last term, usually for lack of a
                # quorum. A new Raft leader extends all leases, which would delay the election.
                self._leader.set("")
                await hedge(partial(self._client.revoke, leader.lease), asyncio.Event())
                return
            self._leader.set(leader.value.decode() if leader is not None else "")
            if leader is None:
                return
            with contextlib.suppress(TimeoutError):
                async with time_limit(_LEADER_POLL_SECONDS):
                    await self._wait_deleted(revision)
                    self._leader.set("")
                    return

    async def _wait_deleted(self, revision: int) -> None:
        async for response in self._client.watch(LEADER, b"", revision + 1):
            deleted = any(event.type == etcd.Event.DELETE for event in response.events)
            if deleted or response.canceled:  # canceled if the revision was compacted
                return

    async def _try_acquire(self) -> int:
        """Try to become leader. Return the lease ID, or 0 if another manager won."""
        lost = asyncio.Event()
        granted_at, lease = await hedge(self._grant, lost)
        keepalive = self._start_keepalive(lease, granted_at, lost)  # the claim may be slow
        try:
            leader = await self._claim_election_key(lease, lost)
            self._leader.set(leader.value.decode())
            if leader.lease != lease:
                return 0  # let the unused lease expire
            self._keepalive, self._lost, self.fence = keepalive, lost, leader.create_revision
            return lease
        finally:
            if self._keepalive is not keepalive:
                keepalive.stop()

    async def _grant(self) -> tuple[float, int]:
        """Create a lease, and return the time from which it counts and its ID."""
        return self._clock.monotonic(), await self._client.grant(self._ttl, ATTEMPT_TIMEOUT_SECONDS)

    async def _claim_election_key(self, lease: int, lost: asyncio.Event) -> etcd.KeyValue:
        """Create the election key if it does not exist, and return it either way.

        This retries until the lease is lost. A request that failed may have been applied, in which
        case the retry returns the key that it created.
        """
        put = etcd.PutRequest(key=LEADER, value=self._node_id.encode(), lease=lease)
        reads = [
            etcd.RequestOp(request_range=etcd.RangeRequest(key=key))
            for key in (LEADER, VERSION, DATA_KEYS)
        ]
        request = etcd.TxnRequest(
            compare=[_VACANT], success=[etcd.RequestOp(request_put=put), *reads], failure=reads
        )
        send = partial(self._client.txn, request, ATTEMPT_TIMEOUT_SECONDS)
        while True:
            try:
                response = await hedge(send, lost)
            except UnavailableError as error:
                if lost.is_set():
                    raise
                log.info("etcd election request failed: retrying", extra=fields(reason=error))
                await self._clock.sleep(self._rng.uniform(0, _MAX_RETRY_DELAY_SECONDS))
            else:
                values = [result.response_range.kvs for result in response.responses[-len(reads) :]]
                (leader,), version, data_keys = values
                self.version = int(version[0].value) if version else 0
                self.data_keys = data_keys[0] if data_keys else None
                return leader

    def _start_keepalive(
        self, lease: int, granted_at: float, lost: asyncio.Event
    ) -> KeepaliveThread:
        loop = asyncio.get_running_loop()

        def on_expired() -> None:
            with contextlib.suppress(RuntimeError):  # the event loop is already closed
                loop.call_soon_threadsafe(lost.set)

        keepalive = KeepaliveThread(
            self._client.socket,
            lease,
            ttl=self._ttl,
            granted_at=granted_at,
            clock=self._clock,
            on_expired=on_expired,
        )
        keepalive.start()
        return keepalive
