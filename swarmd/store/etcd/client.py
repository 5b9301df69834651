"""Calls to the etcd of this host, and what its errors mean here.

It listens on a unix socket only, and whoever can open that socket has full access.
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

A = TypeVar("A")
CALL_TIMEOUT_SECONDS: Final = 5.0
OPTIONS: Final = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    # etcd is on this host: when it is back, it is to be found at once.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.enable_http_proxy", 0),
)


class EtcdClient:
    """One channel; its calls raise SwarmErrors: UnavailableError for what may work a moment on."""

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
        method: Callable[..., Awaitable[A]],
        request: object,
        timeout_seconds: float = CALL_TIMEOUT_SECONDS,
    ) -> A:
        """One call of one of the stubs' methods, with its errors turned into ours."""
        try:
            return await method(request, timeout=timeout_seconds, wait_for_ready=True)
        except aio.AioRpcError as error:
            raise from_etcd_error(error) from error

    async def status(self, timeout_seconds: float = CALL_TIMEOUT_SECONDS) -> etcd.StatusResponse:
        """Of this host's etcd, which answers without a quorum too: its `leader` is 0 then."""
        return await self.call(self.maintenance.Status, etcd.StatusRequest(), timeout_seconds)

    async def get(
        self, key: bytes, timeout_seconds: float = CALL_TIMEOUT_SECONDS
    ) -> tuple[etcd.KeyValue | None, int]:
        """The key, as of the last acknowledged write of anyone, and the revision of that."""
        answer = await self.call(self._kv.Range, etcd.RangeRequest(key=key), timeout_seconds)
        return (answer.kvs[0] if answer.kvs else None), answer.header.revision

    async def get_local(self, key: bytes) -> tuple[etcd.KeyValue | None, int]:
        """The key as this host's etcd has it, which may be behind, and the revision that it is at.

        It asks nobody: a question to the member that leads the raft is lost where that has just
        begun to, and then each later one waits behind it, for seconds.
        """
        request = etcd.RangeRequest(key=key, serializable=True)
        answer = await self.call(self._kv.Range, request)
        return (answer.kvs[0] if answer.kvs else None), answer.header.revision

    async def get_page(self, prefix: bytes, start: bytes, revision: int, limit: int) -> Any:
        """Up to that many keys of a prefix, from `start` on, as of that revision; of 0, as of now.

        A revision that `get` gave this host's etcd has: it asks nobody for that.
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
        """Keep nothing that was replaced by then; returns when its room is free."""
        request = etcd.CompactionRequest(revision=revision, physical=True)
        await self.call(self._kv.Compact, request, timeout_seconds=30)

    async def grant(self, ttl: int, timeout_seconds: float = CALL_TIMEOUT_SECONDS) -> int:
        """A new lease's id; it ends that long after its last keepalive, or a little later."""
        request = etcd.LeaseGrantRequest(TTL=ttl)
        return (await self.call(self._lease.LeaseGrant, request, timeout_seconds)).ID

    async def revoke(self, lease: int) -> None:
        await self.call(self._lease.LeaseRevoke, etcd.LeaseRevokeRequest(ID=lease))

    async def watch(
        self, key: bytes, range_end: bytes, revision: int
    ) -> AsyncIterable[etcd.WatchResponse]:
        """What happens to these keys from that revision on, as etcd answers it, until cancelled."""
        create = etcd.WatchCreateRequest(
            key=key, range_end=range_end, start_revision=revision, progress_notify=True
        )
        stream: Any = self._watch_stub.Watch(wait_for_ready=True)
        try:
            await stream.write(etcd.WatchRequest(create_request=create))
            async for answer in stream:
                yield answer
        except aio.AioRpcError as error:
            raise from_etcd_error(error) from error
        finally:
            stream.cancel()
        message = "etcd ended the watch"
        raise UnavailableError(message)


def from_etcd_error(error: grpc.RpcError) -> SwarmError:
    """What a failed call means: the quorum's state, in a sentence for the caller."""
    details = str(error.details()).removeprefix("etcdserver: ")
    if "space exceeded" in details:
        return ResourceExhaustedError(
            "the store's quota is used up, and nothing can be written; swarmd makes room where it "
            "can; else start the managers with a larger --quota-backend-bytes"
        )
    if "too large" in details or "too many operations" in details:
        return ResourceExhaustedError(f"too large for one transaction of the store ({details})")
    return UnavailableError(
        f"the managers have no quorum, or etcd is not running ({details}): try again"
    )
