"""Client for the etcd member on this host.

etcd listens only on a Unix socket. Any process that can open the socket has full access.
"""

from collections.abc import AsyncIterable, Awaitable, Callable
from pathlib import Path
from typing import Any, Final, TypeVar

import grpc
from grpc import aio

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.api.protos import etcd_pb2_grpc as services
from swarmd.errors import ResourceExhaustedError, SwarmError, UnavailableError
from swarmd.store.etcd.keys import prefix_end
from swarmd.system.escaping import grpc_target

T = TypeVar("T")
CALL_TIMEOUT_SECONDS: Final = 5.0
OPTIONS: Final = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    # etcd is local, so reconnect quickly after it restarts.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.enable_http_proxy", 0),
)


class EtcdClient:
    """A gRPC channel to etcd. Calls raise SwarmError, or UnavailableError if a retry may help."""

    def __init__(self, socket: Path) -> None:
        self.socket = socket
        self._channel = aio.insecure_channel(grpc_target(socket.absolute()), options=OPTIONS)
        self._kv = services.KVStub(self._channel)
        self._lease = services.LeaseStub(self._channel)
        self._watch_stub: Any = services.WatchStub(self._channel)
        self.cluster = services.ClusterStub(self._channel)
        self.maintenance = services.MaintenanceStub(self._channel)

    async def close(self) -> None:
        await self._channel.close(None)

    async def call(
        self,
        method: Callable[..., Awaitable[T]],
        request: object,
        timeout_seconds: float = CALL_TIMEOUT_SECONDS,
    ) -> T:
        """Call a stub method and convert its errors to SwarmError."""
        try:
            return await method(request, timeout=timeout_seconds, wait_for_ready=True)
        except aio.AioRpcError as error:
            raise from_etcd_error(error) from error

    async def status(self, timeout_seconds: float = CALL_TIMEOUT_SECONDS) -> etcd.StatusResponse:
        """Return the local member's status. Without a quorum, it succeeds and `leader` is 0."""
        return await self.call(self.maintenance.Status, etcd.StatusRequest(), timeout_seconds)

    async def get(
        self, key: bytes, timeout_seconds: float = CALL_TIMEOUT_SECONDS
    ) -> tuple[etcd.KeyValue | None, int]:
        """Read a key with a linearizable read, and return it with the current revision."""
        response = await self.call(self._kv.Range, etcd.RangeRequest(key=key), timeout_seconds)
        return (response.kvs[0] if response.kvs else None), response.header.revision

    async def get_local(self, key: bytes) -> tuple[etcd.KeyValue | None, int]:
        """Read a key and the revision from the local member, which may be out of date.

        This does not contact the Raft leader. A newly elected leader can drop a linearizable read,
        which then blocks all later reads for seconds.
        """
        request = etcd.RangeRequest(key=key, serializable=True)
        response = await self.call(self._kv.Range, request)
        return (response.kvs[0] if response.kvs else None), response.header.revision

    async def get_page(self, prefix: bytes, start: bytes, revision: int, limit: int) -> Any:
        """Read up to `limit` keys with the prefix from `start`, at `revision` (0 for current).

        A nonzero revision must come from `get`. The local member then has it, and serves the read
        without contacting the leader.
        """
        request = etcd.RangeRequest(
            key=start,
            range_end=prefix_end(prefix),
            limit=limit,
            revision=revision,
            serializable=bool(revision),
        )
        return await self.call(self._kv.Range, request, timeout_seconds=30)

    async def txn(
        self, request: etcd.TxnRequest, timeout_seconds: float = CALL_TIMEOUT_SECONDS
    ) -> etcd.TxnResponse:
        return await self.call(self._kv.Txn, request, timeout_seconds)

    async def compact(self, revision: int) -> None:
        """Discard history before `revision`, and wait until its space is freed."""
        request = etcd.CompactionRequest(revision=revision, physical=True)
        await self.call(self._kv.Compact, request, timeout_seconds=30)

    async def grant(self, ttl: int, timeout_seconds: float = CALL_TIMEOUT_SECONDS) -> int:
        """Create a lease and return its ID. It lasts at least `ttl` seconds per keepalive."""
        request = etcd.LeaseGrantRequest(TTL=ttl)
        return (await self.call(self._lease.LeaseGrant, request, timeout_seconds)).ID

    async def revoke(self, lease: int) -> None:
        await self.call(self._lease.LeaseRevoke, etcd.LeaseRevokeRequest(ID=lease))

    async def watch(
        self, key: bytes, range_end: bytes, revision: int
    ) -> AsyncIterable[etcd.WatchResponse]:
        """Yield watch responses for a key range, starting at `revision`, until cancelled."""
        create = etcd.WatchCreateRequest(
            key=key, range_end=range_end, start_revision=revision, progress_notify=True
        )
        stream: Any = self._watch_stub.Watch(wait_for_ready=True)
        try:
            await stream.write(etcd.WatchRequest(create_request=create))
            async for response in stream:
                yield response
        except aio.AioRpcError as error:
            raise from_etcd_error(error) from error
        finally:
            stream.cancel()
        message = "etcd ended the watch"
        raise UnavailableError(message)


def from_etcd_error(error: grpc.RpcError) -> SwarmError:
    """Convert an etcd error to a SwarmError with a message for users."""
    details = str(error.details()).removeprefix("etcdserver: ")
    if "space exceeded" in details:
        return ResourceExhaustedError(
            "the store quota is exceeded and all writes are rejected: if swarmd cannot reclaim "
            "enough space, start the managers with a larger --quota-backend-bytes"
        )
    if "too large" in details or "too many operations" in details:
        return ResourceExhaustedError(f"the change is too large for one transaction ({details})")
    if "no leader" in details:
        return UnavailableError("the managers have no quorum at the moment: try again")
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED or "timed out" in details:
        return UnavailableError(
            "etcd did not respond in time: try again, and check the managers' disks and network"
            " with `swarmd status`"
        )
    return UnavailableError(f"etcd could not complete the request ({details}): try again")
