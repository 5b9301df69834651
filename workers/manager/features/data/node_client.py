"""The leader's calls to the data directories of nodes."""

import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Final

from swarmd.api.protos.data_pb2 import DataCall, DataDirectory, DataMove
from swarmd.common.concurrency import background, time_limit
from swarmd.errors import UnavailableError
from swarmd.rpc.node_calls import decode
from swarmd.rules.runtime import replica_data
from workers.manager.relays.node_calls.server import Call, NodeCallRelay

_STALL_SECONDS: Final = 300.0


class NodeClient:
    """Each method raises SwarmError, with the name of the node that failed."""

    def __init__(self, relay: NodeCallRelay) -> None:
        self._relay = relay

    async def call(self, node_id: str, request: DataCall) -> DataDirectory:
        """Perform an action that sends at most one message."""
        async with _stall_limit(), self._open(node_id, request) as call:
            return decode(DataDirectory, await call.response())

    async def copy(self, move: DataMove, request: DataCall, count: Callable[[int], None]) -> None:
        """Pass the stream of a SEND request to the target, and wait until it has verified it.

        Passing it through the leader costs CPU time, but needs no connections between workers.
        """
        receive = DataCall(action=DataCall.RECEIVE, replica=request.replica, stamp=request.stamp)
        async with (
            self._open(move.target.node_id, receive) as target,
            self._open(move.source.node_id, request) as source,
            background(_forward(source, target, count)),
        ):
            await target.response()

    def _open(
        self, node_id: str, request: DataCall
    ) -> contextlib.AbstractAsyncContextManager[Call]:
        return self._relay.open(node_id, replica_data.OPERATION, request.SerializeToString())


async def _forward(source: Call, target: Call, count: Callable[[int], None]) -> None:
    chunk: bytes | None = b"-"
    while chunk:
        async with _stall_limit():
            chunk = await source.receive() or b""
            await target.send(chunk)
        count(len(chunk))
    await target.send(await source.response())  # The time for a checksum grows with the data.


@contextlib.asynccontextmanager
async def _stall_limit() -> AsyncIterator[None]:
    try:
        async with time_limit(_STALL_SECONDS):
            yield
    except TimeoutError as error:
        message = f"no progress for {_STALL_SECONDS:g} seconds: check the disks of the nodes"
        raise UnavailableError(message) from error
