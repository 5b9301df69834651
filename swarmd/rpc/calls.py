"""gRPC calls on HTTP/2 streams: message framing, deadlines and one task for each call."""

import asyncio
import struct
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from swarmd.errors import ResourceExhaustedError, Status, SwarmError, UnimplementedError
from swarmd.rpc import headers
from swarmd.rpc.budgets import CLIENT_STREAMING, SMALL_CALL_BYTES, Account
from swarmd.rpc.errors import MANAGER_STOPPED, to_status
from swarmd.rpc.http2.frames import header_block
from swarmd.rpc.http2.stream import Headers, Stream
from swarmd.security.identity import Peer

M = TypeVar("M", bound=Message)
_PREFIX: Final = struct.Struct(">BI")  # compression flag and message length
_WINDOW_BITS: Final = {b"deflate": zlib.MAX_WBITS, b"gzip": 16 + zlib.MAX_WBITS}
REQUEST_TIMEOUT_SECONDS: Final = 30
# A stream of large messages, such as logs, needs a larger window on a link with high latency.
_BULK_MESSAGE_BYTES: Final = 16 << 10
_BULK_WINDOW: Final = 1 << 20


class MalformedMessageError(SwarmError):
    """A request message cannot be decoded. gRPC servers report this as INTERNAL."""

    status = Status.INTERNAL


class Call:
    """One call, as its handler sees it. Its buffers are charged to `account` after `admit`."""

    def __init__(
        self, stream: Stream, request: headers.Request, peer: Peer, account: Account
    ) -> None:
        self.method, timeout, self._encoding, self.metadata, self._metadata_bytes = request
        self.peer = peer
        self.account = account
        self.deadline = None if timeout is None else asyncio.get_running_loop().time() + timeout
        self.trailing_metadata: Iterable[tuple[str, str]] = ()
        """Sent with the status of a successful call."""
        self._stream = stream
        self._headers = headers.RESPONSE  # until they are sent
        self._kind: str | None = None  # set while the call is charged
        self._request_bytes = self._response_bytes = self._window_bytes = self._charged = 0
        self.cancel_handler: Callable[[Call], None] | None = None
        """Set while the handler is running."""
        stream.on_close = self._stream_closed

    def time_remaining(self) -> float | None:
        if self.deadline is None:
            return None
        return max(0.0, self.deadline - asyncio.get_running_loop().time())

    def admit(self, kind: str) -> None:
        """Count the call against its client's budget; raises ResourceExhaustedError."""
        self.account.open_call(kind)
        self._kind = kind
        if self._metadata_bytes > SMALL_CALL_BYTES:
            self._update_charge()

    async def request(self, kind: type[M]) -> M:
        """Read the only request message; raises SwarmError if it is invalid."""
        timer = self._start_request_timer()
        try:
            prefix = await self._stream.read(_PREFIX.size)
            data = await self._read_message(prefix) if prefix else None
            if data is None or await self._stream.read(1):
                raise UnimplementedError(f"this method requires exactly one {kind.DESCRIPTOR.name}")
        finally:
            if timer is not None:
                timer.cancel()
        return _decode(kind, data)

    def requests(self, kind: type[M]) -> AsyncIterator[M]:
        """Read a stream of messages. The client may pause between messages, but not within one."""
        self._stream.on_data = self._data_received
        self._update_charge()
        return self._read_messages(kind)

    def check_response(self, size: int) -> None:
        """Raise ResourceExhaustedError if the client's buffers are already full.

        The response itself is not counted yet, so a single response can exceed the budget.
        """
        if size > SMALL_CALL_BYTES:
            self.account.check_bytes(0)

    async def write(self, message: bytes) -> None:
        """Send one message of a response stream, waiting for flow control."""
        self.check_response(len(message))
        self._send(message)
        await self._stream.drain()
        self._response_bytes = 0
        self._update_charge(enforce=False)
        await asyncio.sleep(0)

    async def finish(self, message: bytes | None = None) -> None:
        """End the call successfully, sending headers, message and status in one write."""
        self._send(message, headers.OK + header_block(self.trailing_metadata))
        await self._stream.drain()

    def fail(self, status: Status, message: str) -> None:
        """End the call with an error status, unless it already has a status."""
        if not self._stream.closed:
            self._request_bytes = 0  # discarded, or rejected before it was received
            self._send(None, headers.trailers(status, message))

    def expire(self) -> None:
        """End the call at its deadline and discard any unsent response."""
        self._abort(Status.DEADLINE_EXCEEDED, "Deadline Exceeded")
        self._stream.cancel()

    def handler_finished(self) -> None:
        self.cancel_handler = None
        if self._stream.closed:
            self._release()

    def _stream_closed(self) -> None:
        if self.cancel_handler is None:
            self._release()
        elif not self._stream.response_ended:
            self.cancel_handler(self)

    def _abort(self, status: Status, message: str) -> None:
        self.fail(status, message)
        if self.cancel_handler is not None:
            self.cancel_handler(self)

    def _send(self, message: bytes | None, trailers: bytes = b"") -> None:
        header_bytes, self._headers = self._headers, b""
        if message is None:  # a trailers-only response uses a single header block
            self._stream.send(b"", b"", header_bytes + trailers)
        else:
            self._stream.send(header_bytes, _PREFIX.pack(False, len(message)) + message, trailers)
        if not self._stream.closed:
            self._response_bytes += len(message or b"") + len(trailers)
            self._update_charge(enforce=False)

    # Reading.

    def _start_request_timer(self) -> asyncio.TimerHandle | None:
        if self._stream.request_ended:
            return None
        message = f"the request was still incomplete after {REQUEST_TIMEOUT_SECONDS} seconds"
        return asyncio.get_running_loop().call_later(
            REQUEST_TIMEOUT_SECONDS, self._abort, Status.DEADLINE_EXCEEDED, message
        )

    async def _read_messages(self, kind: type[M]) -> AsyncIterator[M]:
        while first_byte := await self._stream.read(1):
            timer = self._start_request_timer()
            try:
                prefix = first_byte + await self._stream.read(_PREFIX.size - 1)
                message = _decode(kind, await self._read_message(prefix))
            finally:
                if timer is not None:
                    timer.cancel()
            if self._request_bytes >= _BULK_MESSAGE_BYTES and self.account.has_spare_bytes:
                self._stream.read_ahead = self._window_bytes = _BULK_WINDOW
            self._update_charge()
            yield message
            await asyncio.sleep(0)  # a fast client must not starve the event loop

    async def _read_message(self, prefix: bytes) -> bytes:
        compressed, size = _PREFIX.unpack(_require_length(prefix, _PREFIX.size))
        limit = self.account.budget.max_request_bytes(self.method)
        if size > limit:
            raise ResourceExhaustedError(f"Received message larger than max ({size} vs. {limit})")
        # Reserve the announced size first. The handler still holds the previous message, if any.
        self._request_bytes += size
        self._update_charge()
        data = _require_length(await self._stream.read(size), size)
        if compressed:
            data = self._decompress(compressed, data, limit)
        if self._request_bytes != len(data):
            self._request_bytes = len(data)
            self._update_charge()
        return data

    def _decompress(self, flag: int, data: bytes, limit: int) -> bytes:
        name = self._encoding.decode(errors="replace")
        if flag != 1 or name == "identity":
            raise MalformedMessageError(f"invalid compression flag {flag} for grpc-encoding {name}")
        if self._encoding not in _WINDOW_BITS:
            self._headers += headers.ACCEPT_ENCODING
            raise UnimplementedError(f"unsupported grpc-encoding {name}: use gzip or deflate")
        inflater = zlib.decompressobj(_WINDOW_BITS[self._encoding])
        try:
            plain = inflater.decompress(data, limit + 1)
        except zlib.error as error:
            raise MalformedMessageError(f"invalid {name} data: {error}") from error
        if len(plain) > limit:
            raise ResourceExhaustedError(
                f"Received message larger than max ({limit}) once inflated"
            )
        if not inflater.eof:
            raise MalformedMessageError(f"truncated {name} data")
        return plain

    # Accounting.

    def _data_received(self) -> None:
        try:
            self._update_charge()
        except ResourceExhaustedError as error:
            self._abort(error.status, str(error))

    def _update_charge(self, *, enforce: bool = True) -> None:
        """Charge the account for the bytes that this call holds now."""
        buffered = self._metadata_bytes + self._request_bytes + self._response_bytes
        if self._kind == CLIENT_STREAMING:
            buffered += max(self._window_bytes, self._stream.unread_bytes)
        change = (buffered if buffered > SMALL_CALL_BYTES else 0) - self._charged
        if change and self._kind is not None:
            if enforce and change > 0:
                self.account.check_bytes(change)
            self.account.add_bytes(change)
            self._charged += change

    def _release(self) -> None:
        """Refund the call once both its handler and its stream have released their buffers."""
        if self._kind is not None:
            self.account.add_bytes(-self._charged)
            self.account.close_call(self._kind)
            self._kind = None


class Calls:
    """The running calls. Each is cancelled if its client disconnects or its deadline passes."""

    def __init__(self, handler: Callable[[Call], Awaitable[None]]) -> None:
        self._handler = handler
        self._tasks: dict[Call, asyncio.Task[None]] = {}

    def start(self, peer: Peer, account: Account, stream: Stream, received: Headers) -> None:
        try:
            call = Call(stream, headers.parse(received), peer, account)
        except SwarmError as error:
            head = error.response if isinstance(error, headers.NotGrpcError) else headers.RESPONSE
            stream.send(b"", b"", head + headers.trailers(error.status, str(error)))
            return
        self.run(call)

    def run(self, call: Call) -> None:
        """Serve a call in the background."""
        self._tasks[call] = asyncio.create_task(self._run(call))  # noqa: TID251 - see `_run`
        call.cancel_handler = self._cancel

    async def close(self, grace_seconds: float) -> None:
        """Wait up to `grace_seconds` for running calls, then cancel them."""
        if self._tasks:
            await asyncio.wait(self._tasks.values(), timeout=grace_seconds)  # noqa: TID251
        for call in self._tasks:
            self._cancel(call)
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _run(self, call: Call) -> None:
        timer = None
        if call.deadline is not None:
            timer = asyncio.get_running_loop().call_at(call.deadline, call.expire)
        try:
            await self._handler(call)
        except asyncio.CancelledError:
            call.fail(Status.UNAVAILABLE, MANAGER_STOPPED)  # if the client is still connected
            raise
        except Exception as error:  # noqa: BLE001 - returned to the caller; to_status logs bugs
            call.fail(*to_status(call.method, error))
        finally:
            # A done callback would cost each heartbeat another event loop iteration.
            del self._tasks[call]
            call.handler_finished()
            if timer is not None:
                timer.cancel()

    def _cancel(self, call: Call) -> None:
        if task := self._tasks.get(call):
            task.cancel()
            # A task that is cancelled before it starts never runs its `finally` block.
            task.add_done_callback(lambda _: self._tasks.pop(call, None))


def _require_length(data: bytes, size: int) -> bytes:
    if len(data) < size:
        raise MalformedMessageError("the request ends in the middle of a message")
    return data


def _decode(kind: type[M], data: bytes) -> M:
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise MalformedMessageError(f"invalid {kind.DESCRIPTOR.name}: {error}") from error
