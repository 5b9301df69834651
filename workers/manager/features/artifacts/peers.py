"""The calls that a manager makes to other managers about uploads."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api.protos import artifacts_pb2 as pb
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactsStub
from swarmd.common.concurrency import time_limit
from swarmd.errors import UnavailableError
from swarmd.features.artifacts.limits import STALL_SECONDS
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.security.certificates import NodeCertificates
from swarmd.store import Store, by

_CALL_SECONDS: Final = 5.0
_COMMIT_SECONDS: Final = 120.0
Chunks = AsyncGenerator[pb.DownloadResponse, None]


class Peers:
    """A client of the other managers. All calls raise SwarmError."""

    def __init__(
        self, store: Store, own_id: str, load_certificates: Callable[[], NodeCertificates]
    ) -> None:
        self.own_id = own_id
        self._store = store
        self._load_certificates = load_certificates

    def find(self) -> list[api.Node]:
        """Return the other managers that have announced an address."""
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        return [node for node in managers if node.id != self.own_id and node.manager_status.addr]

    async def list_copies(self, address: str, digests: Sequence[str]) -> Sequence[pb.UploadCopy]:
        """Return the state of each upload on a manager, in the same order."""
        async with self._connect(address) as stub:
            request = pb.ListCopiesRequest(digests=digests)
            response = await stub.ListCopies(
                request, timeout=_CALL_SECONDS, metadata=(NO_RECEIVE_LIMIT,)
            )
            return list(response.copies)

    async def send(self, address: str, digest: str, chunks: Chunks) -> None:
        """Store a copy on a manager."""
        async with self._connect(address) as stub, aclosing(chunks):
            call = stub.Upload()
            with suppress(asyncio.InvalidStateError):  # the call has failed, and has the reason
                async for chunk in chunks:
                    # A reused message would keep the memory of all its earlier data.
                    request = pb.UploadRequest(
                        digest=digest, size=chunk.size, data=chunk.data, is_copy=True
                    )
                    async with time_limit(STALL_SECONDS):
                        await call.write(request)
            async with time_limit(_COMMIT_SECONDS):
                await call.done_writing()
                await call

    async def read(self, address: str, digest: str) -> Chunks:
        """Yield the content of a manager's own copy."""
        async with self._connect(address) as stub:
            responses = aiter(stub.ReadUpload(pb.ReadUploadRequest(digest=digest, local=True)))
            while True:
                async with time_limit(STALL_SECONDS):
                    response = await anext(responses, None)
                if response is None:
                    return
                yield response

    @asynccontextmanager
    async def _connect(self, address: str) -> AsyncIterator[Any]:
        """Open a separate connection, so that a transfer does not delay forwarded calls."""
        certificates = await asyncio.to_thread(self._load_certificates)
        try:
            async with dial_manager(address, certificates) as channel:
                yield ArtifactsStub(channel)
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error
        except TimeoutError as error:
            raise UnavailableError(f"the transfer with {address} stalled") from error
