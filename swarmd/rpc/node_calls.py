"""Message streams between a client and an operation on a node's agent.

The leader relays each stream over the agent's existing connection, with flow control in both
directions. The result is a frame rather than the gRPC status, because grpcio discards the status
and all unread messages if a write fails.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, TypeVar

from google.protobuf.message import DecodeError, Message
from grpc import StatusCode, aio

from swarmd.api.protos.node_calls_pb2 import CallFrame
from swarmd.api.protos.node_calls_pb2_grpc import NodeCallsStub
from swarmd.common.concurrency import OwnedTasks, time_limit
from swarmd.errors import InvalidArgumentError, Status, SwarmError, TooLargeError, UnavailableError
from swarmd.rpc.errors import from_rpc_error, from_status, is_status_lost

MAX_MESSAGE_BYTES: Final = 1 << 20
_TIMEOUT_SECONDS: Final = 30.0
_PROBE_SECONDS: Final = 15.0
_CONNECTION_LOST: Final = "the connection to the manager was lost, or the leader changed"
_M = TypeVar("_M", bound=Message)


class _StatusLostError(UnavailableError):
    """The call ended during a write, so grpcio discarded its status."""


class NodeStream:
    """One end of a call. It allows one reader and any number of writers.

    Cancelling `send` or `receive` leaves the call open, unlike in grpcio.
    """

    def __init__(self, call: Any) -> None:
        self._call = call
        self._operations = OwnedTasks()
        self._reading: asyncio.Task[CallFrame | SwarmError] | None = None
        self._writing: asyncio.Task[None] | None = None
        self._has_ended = False

    async def send(self, message: bytes) -> None:
        """Send a message, waiting for flow control. If the call has failed, `receive` raises."""
        check_size(message)
        await self.write_frame(CallFrame(data=message))

    async def close_send(self) -> None:
        """Signal that no more messages follow."""
        await self.write_frame(CallFrame(end_of_data=True))

    def cancel(self) -> None:
        """End the gRPC call. A write that it has not begun would otherwise wait forever."""
        self._call.cancel()
        if self._writing is not None:
            self._writing.cancel()

    async def receive(self) -> bytes | None:
        """Return the next message, or None after the last. Raise SwarmError if the call failed."""
        if self._has_ended:
            return None
        frame = await self.read_frame()
        if frame.HasField("data"):
            return frame.data
        self._has_ended = True
        if frame.result.code != Status.OK:
            raise from_status(frame.result.code, frame.result.message)
        return None

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while (message := await self.receive()) is not None:
            yield message

    async def read_frame(self) -> CallFrame:
        """Return the next frame. Raise SwarmError if the gRPC call has ended."""
        if self._reading is None:
            self._reading = self._operations.start(self._read())
        frame = await asyncio.shield(self._reading)
        self._reading = None
        if isinstance(frame, SwarmError):
            raise frame
        return frame

    async def write_frame(self, frame: CallFrame) -> None:
        """Send a frame, or discard it if the gRPC call has ended."""
        while self._writing is not None and not self._writing.done():
            await asyncio.shield(self._writing)
        self._writing = self._operations.start(self._write(frame))
        await asyncio.shield(self._writing)

    async def _write(self, frame: CallFrame) -> None:
        with suppress(aio.AioRpcError, asyncio.InvalidStateError, asyncio.CancelledError):
            await self._call.write(frame)

    async def _read(self) -> CallFrame | SwarmError:
        try:
            frame = await self._call.read()
        except aio.AioRpcError as error:
            if is_status_lost(error):
                return _StatusLostError(_CONNECTION_LOST)
            return from_rpc_error(error)
        except asyncio.CancelledError:  # grpcio raises this if the channel is closed
            pass
        else:
            if isinstance(frame, CallFrame):
                return frame
        return UnavailableError(_CONNECTION_LOST)


@asynccontextmanager
async def open_call(
    channel: aio.Channel, node_id: str, operation: str, request: bytes = b""
) -> AsyncIterator[NodeStream]:
    """Start an operation on a node. Leaving the block cancels it.

    Raise UnavailableError if the node cannot be reached, or UnimplementedError if it does not
    support the operation.
    """
    check_size(request)
    stub: Any = NodeCallsStub(channel)  # untyped, because its calls are written to directly
    stream = NodeStream(stub.CallNode())
    try:
        opening = CallFrame.Open(node_id=node_id, operation=operation, request=request)
        await stream.write_frame(CallFrame(open=opening))
        await _wait_accepted(stub, stream)
        yield stream
    finally:
        stream.cancel()


async def _wait_accepted(stub: Any, stream: NodeStream) -> None:
    try:
        await stream.read_frame()
    except _StatusLostError:
        # The manager rejected the call without reading it. A call that sends nothing shows why.
        probe = stub.CallNode(timeout=_PROBE_SECONDS)
        try:
            await probe.read()
        except aio.AioRpcError as error:
            if error.code() is not StatusCode.DEADLINE_EXCEEDED:
                raise from_rpc_error(error) from error
        raise


async def call_node(
    channel: aio.Channel,
    node_id: str,
    operation: str,
    request: bytes = b"",
    *,
    timeout_seconds: float = _TIMEOUT_SECONDS,
) -> bytes:
    """Run an operation that sends at most one message, and return that message."""
    try:
        async with (
            time_limit(timeout_seconds),
            open_call(channel, node_id, operation, request) as stream,
        ):
            reply = await stream.receive()
            await stream.receive()  # raises if the operation failed after it replied
    except TimeoutError as error:
        raise UnavailableError(
            f"node {node_id} did not complete {operation} within {timeout_seconds:g} seconds"
        ) from error
    return reply or b""


def decode(kind: type[_M], message: bytes) -> _M:
    """Parse a protobuf message, or raise InvalidArgumentError."""
    try:
        return kind.FromString(message)
    except DecodeError as error:
        raise InvalidArgumentError(f"invalid {kind.DESCRIPTOR.name}: {error}") from error


def check_size(message: bytes) -> None:
    """Raise TooLargeError if a request or message exceeds the limit."""
    if len(message) > MAX_MESSAGE_BYTES:
        raise TooLargeError(
            f"the message is {len(message):,} bytes, but the limit is {MAX_MESSAGE_BYTES:,}"
        )
