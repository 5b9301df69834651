"""An HTTP/2 stream, with backpressure in both directions.

The receive window is refilled only while a reader is waiting, so a stream buffers at most one
window more than was requested. A writer waits in `drain` until flow control lets its data out.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from swarmd.rpc.http2 import frames

Headers = Sequence[tuple[bytes, bytes]]


class StreamOwner(Protocol):
    """The connection methods that a stream uses."""

    def schedule(self, stream: "Stream") -> None:
        """Send the stream's pending output as soon as flow control allows."""

    def grant(self, stream: "Stream", size: int) -> None:
        """Let the client send `size` more bytes."""

    def reset(self, stream: "Stream", code: int) -> None:
        """Reset the stream with an error code."""


class Stream:
    """A stream with one reader and one writer. Waiting on a closed stream raises CancelledError."""

    def __init__(self, owner: StreamOwner, stream_id: int, *, send_window: int) -> None:
        self.id = stream_id
        self.send_window = send_window
        self.request_ended = self.response_ended = False
        self.on_close: Callable[[], None] | None = None
        self.on_data: Callable[[], None] | None = None
        self.remaining_length: int | None = None
        """The bytes still expected, if the request has a content-length."""
        self._owner = owner
        self.closed = False
        self.read_ahead = self._receive_window = frames.DEFAULT_WINDOW
        """The bytes that the client may send beyond the current read."""
        self._reading = 0
        self._received = bytearray()
        self._headers = self._trailers = b""
        self._unsent: bytes | memoryview = b""
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None

    # Called by the handler.

    @property
    def unread_bytes(self) -> int:
        """The buffered request bytes that no read is waiting for."""
        return max(0, len(self._received) - self._reading)

    async def read(self, size: int) -> bytes:
        """Read `size` bytes, or fewer at the end of the request."""
        self._reading = size
        while (missing := size - len(self._received)) > 0 and not self.request_ended:
            self._reader = self._create_waiter()
            if self._receive_window < missing + self.read_ahead // 2:
                increment = missing + self.read_ahead - self._receive_window
                self._receive_window += increment
                self._owner.grant(self, increment)
            await self._reader
        if self.closed or self._trailers:  # the rest of the request was discarded
            raise asyncio.CancelledError
        self._reading = 0
        data = bytes(self._received[:size])
        del self._received[:size]
        return data

    def send(self, headers: bytes, body: bytes, trailers: bytes = b"") -> None:
        """Queue header blocks and data; any may be empty. Trailers end the response."""
        if self.closed or self._trailers:
            return
        if body:
            assert not self._unsent, "drain before the next body"
            self._unsent = memoryview(body)
        self._headers += headers
        self._trailers = trailers
        if trailers:
            self._received.clear()
        self._owner.schedule(self)

    async def drain(self) -> None:
        """Wait until the queued body has been passed to the connection."""
        while self._unsent:
            self._writer = self._create_waiter()
            await self._writer

    def cancel(self) -> None:
        """Reset the stream and discard unsent output."""
        if not self.closed:
            self._owner.reset(self, frames.CANCEL)

    # Called by the connection.

    @property
    def can_send(self) -> bool:
        """Whether there is unsent data and the stream's send window is open."""
        return bool(self._unsent) and self.send_window > 0

    def receive(self, data: bytes, size: int, *, last: bool) -> None:
        """Buffer request data. `size` is the flow-controlled size, including padding."""
        self._receive_window -= size
        if self.remaining_length is not None:
            self.remaining_length -= len(data)
        if self.request_ended:
            self._owner.reset(self, frames.STREAM_CLOSED)
        elif self._receive_window < 0:
            self._owner.reset(self, frames.FLOW_CONTROL_ERROR)
        elif self.remaining_length and (last or self.remaining_length < 0):
            self._owner.reset(self, frames.PROTOCOL_ERROR)
        elif not self._trailers:
            self._received += data
            self.request_ended = last
            _wake(self._reader)
            if self.on_data is not None:
                self.on_data()

    def pop_frames(self, max_bytes: int) -> tuple[list[bytes], int]:
        """Return the next frames to send and the number of body bytes in them."""
        output = []
        if self._headers:
            output.append(frames.frame(frames.HEADERS, frames.END_HEADERS, self.id, self._headers))
            self._headers = b""
        size = max(0, min(max_bytes, self.send_window, len(self._unsent)))
        output += frames.data(self.id, self._unsent[:size])
        self.send_window -= size
        self._unsent = self._unsent[size:] or b""  # an empty view would keep the whole body alive
        if not self._unsent:
            _wake(self._writer)
            if self._trailers:
                flags = frames.END_HEADERS | frames.END_STREAM
                output.append(frames.frame(frames.HEADERS, flags, self.id, self._trailers))
                self.response_ended = True
        return output, size

    def close(self) -> None:
        self.closed = True
        self._received.clear()
        on_close, self.on_close, self.on_data = self.on_close, None, None
        if on_close is not None:
            on_close()
        for waiter in (self._reader, self._writer):
            if waiter is not None:
                waiter.cancel()

    def _create_waiter(self) -> asyncio.Future[None]:
        if self.closed:
            raise asyncio.CancelledError
        return asyncio.get_running_loop().create_future()


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
