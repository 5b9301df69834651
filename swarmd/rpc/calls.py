"""gRPC calls on HTTP/2 streams: their messages, their deadline, and a task for each."""

import asyncio
import struct
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from swarmd.errors import (
    InvalidArgumentError,
    ResourceExhaustedError,
    Status,
    SwarmError,
    UnimplementedError,
)
from swarmd.rpc import headers
from swarmd.rpc.errors import MANAGER_ENDED, to_status
from swarmd.rpc.http2.frames import header_block
from swarmd.rpc.http2.stream import Headers, Stream
from swarmd.rpc.room import allowance
from swarmd.security.identity import Peer

M = TypeVar("M", bound=Message)
_PREFIX: Final = struct.Struct(">?I")  # of each message: whether it is compressed, its length
_WINDOW_BITS: Final = {b"deflate": zlib.MAX_WBITS, b"gzip": 16 + zlib.MAX_WBITS}


class Call:
    """One call, as its handler sees it."""

    def __init__(self, stream: Stream, request: headers.Request, peer: Peer) -> None:
        self.method, seconds, self._encoding, self.metadata = request
        self.peer = peer
        self.deadline = None if seconds is None else asyncio.get_running_loop().time() + seconds
        self.trailing_metadata: Iterable[tuple[str, str]] = ()
        """Goes with the status of a call that ends well."""
        self._stream = stream
        self._headers = headers.RESPONSE  # until they are sent

    def time_remaining(self) -> float | None:
        if self.deadline is None:
            return None
        return max(0.0, self.deadline - asyncio.get_running_loop().time())

    async def request(self, kind: type[M]) -> M:
        """The one message of a call that takes one; raises SwarmError where it is not sound."""
        message = await self._read(kind)
        if message is None:
            raise InvalidArgumentError(f"the call has no {kind.DESCRIPTOR.name}")
        return message

    async def requests(self, kind: type[M]) -> AsyncIterator[M]:
        """Like `request`, for a stream of messages."""
        while (message := await self._read(kind)) is not None:
            yield message
            await asyncio.sleep(0)  # a client that never pauses must not keep the loop

    async def write(self, message: bytes) -> None:
        """One message of a stream; returns once the client has room for it."""
        self._send(message)
        await self._stream.drain()
        await asyncio.sleep(0)

    async def finish(self, message: bytes | None = None) -> None:
        """End well. Headers, message and status leave in one packet where they fit."""
        self._send(message, headers.OK + header_block(self.trailing_metadata))
        await self._stream.drain()

    def fail(self, status: Status, sentence: str) -> None:
        """End with this status; does nothing once the call has one."""
        self._send(None, headers.trailers(status, sentence))

    def _send(self, message: bytes | None, trailers: bytes = b"") -> None:
        first, self._headers = self._headers, b""
        if message is None:  # headers and trailers are one block where nothing is between them
            self._stream.send(b"", b"", first + trailers)
        else:
            self._stream.send(first, _PREFIX.pack(False, len(message)) + message, trailers)

    async def _read(self, kind: type[M]) -> M | None:
        prefix = await self._stream.read(_PREFIX.size)
        if not prefix:
            return None
        compressed, size = _PREFIX.unpack(_whole(prefix, _PREFIX.size))
        most = allowance(self.peer).message_bytes
        if size > most:
            raise ResourceExhaustedError(f"Received message larger than max ({size} vs. {most})")
        data = _whole(await self._stream.read(size), size)
        try:
            return kind.FromString(_inflate(data, self._encoding, most) if compressed else data)
        except (DecodeError, zlib.error) as error:
            raise InvalidArgumentError(f"not a sound {kind.DESCRIPTOR.name}: {error}") from error


class Calls:
    """Runs `answer` for each call, and cancels it when the client leaves or the deadline passes."""

    def __init__(self, answer: Callable[[Call], Awaitable[None]]) -> None:
        self._answer = answer
        self._tasks: dict[Stream, asyncio.Task[None]] = {}

    def start(self, peer: Peer, stream: Stream, received: Headers) -> None:
        try:
            call = Call(stream, headers.parse(received), peer)
        except SwarmError as error:
            stream.send(b"", b"", headers.RESPONSE + headers.trailers(error.status, str(error)))
            return
        self._tasks[stream] = asyncio.get_running_loop().create_task(self._run(call, stream))
        stream.on_reset = partial(self._cancel, stream)

    async def close(self, grace_seconds: float) -> None:
        """Give the calls under way this long to end, then cancel them."""
        if self._tasks:
            await asyncio.wait(self._tasks.values(), timeout=grace_seconds)
        for stream in self._tasks:
            self._cancel(stream)
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _run(self, call: Call, stream: Stream) -> None:
        timer = None
        if call.deadline is not None:
            timer = asyncio.get_running_loop().call_at(call.deadline, self._expire, call, stream)
        try:
            await self._answer(call)
        except asyncio.CancelledError:
            call.fail(Status.UNAVAILABLE, MANAGER_ENDED)  # for a client that is still there
            raise
        except Exception as error:  # noqa: BLE001 - the caller is told, and our mistakes are logged
            call.fail(*to_status(call.method, error))
        finally:
            # Not in a done callback: that would cost each heartbeat another turn of the loop.
            del self._tasks[stream]
            if timer is not None:
                timer.cancel()

    def _expire(self, call: Call, stream: Stream) -> None:
        call.fail(Status.DEADLINE_EXCEEDED, "Deadline Exceeded")
        stream.cancel()
        self._cancel(stream)

    def _cancel(self, stream: Stream) -> None:
        if task := self._tasks.get(stream):
            task.cancel()
            # A task that is cancelled before it began never gets to its `finally`.
            task.add_done_callback(lambda _: self._tasks.pop(stream, None))


def _whole(data: bytes, size: int) -> bytes:
    if len(data) < size:
        raise InvalidArgumentError("the request ends in the middle of a message")
    return data


def _inflate(data: bytes, encoding: bytes, most: int) -> bytes:
    if encoding not in _WINDOW_BITS:
        name = encoding.decode(errors="replace")
        raise UnimplementedError(f"cannot read a message compressed by {name}: use gzip or deflate")
    inflater = zlib.decompressobj(_WINDOW_BITS[encoding])
    plain = inflater.decompress(data, most + 1)
    if len(plain) > most:
        raise ResourceExhaustedError(f"Received message larger than max ({most}) once inflated")
    if not inflater.eof:
        raise InvalidArgumentError("a compressed message is cut short")
    return plain
