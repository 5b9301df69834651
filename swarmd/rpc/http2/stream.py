"""One request and its response. Each side slows the other down.

The client's window is refilled only while a reader waits, so a stream holds at most one window more
than was asked for. A writer waits in `drain` until the client has room for what was sent.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from swarmd.rpc.http2 import frames

Headers = Sequence[tuple[bytes, bytes]]


class StreamOwner(Protocol):
    """What a stream asks of its connection."""

    def schedule(self, stream: "Stream") -> None:
        """Send what the stream has, as soon as flow control allows."""

    def grant(self, stream: "Stream", size: int) -> None:
        """Let the client send `size` more bytes."""

    def reset(self, stream: "Stream", code: int) -> None:
        """End the stream at once."""


class Stream:
    """For one reader and one writer. Both are cancelled if they wait on a closed stream."""

    def __init__(self, carrier: StreamOwner, stream_id: int, *, send_window: int) -> None:
        self.id = stream_id
        self.send_window = send_window
        self.request_ended = self.response_ended = False
        self.on_close: Callable[[], None] | None = None
        self.on_data: Callable[[], None] | None = None
        self.remaining_length: int | None = None
        """The bytes still expected, if the request has a content-length."""
        self._carrier = carrier
        self.closed = False
        self.read_ahead = self._receive_window = frames.DEFAULT_WINDOW
        """The bytes that the client may send beyond the current read."""
        self._reading = 0
        self._received = bytearray()
        self._headers = self._trailers = b""
        self._unsent: bytes | memoryview = b""
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None

    # For the handler.

    @property
    def unread_bytes(self) -> int:
        """The buffered request bytes that no read is waiting for."""
        return max(0, len(self._received) - self._reading)

    async def read(self, size: int) -> bytes:
        """The request's next `size` bytes; fewer only at its end."""
        self._reading = size
        while (missing := size - len(self._received)) > 0 and not self.request_ended:
            self._reader = self._future()
            if self._receive_window < missing + self.read_ahead // 2:
                increment = missing + self.read_ahead - self._receive_window
                self._receive_window += increment
                self._carrier.grant(self, increment)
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
        self._carrier.schedule(self)

    async def drain(self) -> None:
        """Return once the connection has taken the body."""
        while self._unsent:
            self._writer = self._future()
            await self._writer

    def cancel(self) -> None:
        """Drop whatever has not gone out yet."""
        if not self.closed:
            self._carrier.reset(self, frames.CANCEL)

    # For the connection.

    @property
    def can_send(self) -> bool:
        """Whether a body waits that the stream's own window has room for."""
        return bool(self._unsent) and self.send_window > 0

    def receive(self, data: bytes, size: int, *, last: bool) -> None:
        """Part of the request; `size` counts its padding too."""
        self._receive_window -= size
        if self.remaining_length is not None:
            self.remaining_length -= len(data)
        if self.request_ended:
            self._carrier.reset(self, frames.STREAM_CLOSED)
        elif self._receive_window < 0:
            self._carrier.reset(self, frames.FLOW_CONTROL_ERROR)
        elif self.remaining_length and (last or self.remaining_length < 0):
            self._carrier.reset(self, frames.PROTOCOL_ERROR)
        elif not self._trailers:
            self._received += data
            self.request_ended = last
            _wake(self._reader)
            if self.on_data is not None:
                self.on_data()

    def pop_frames(self, most: int) -> tuple[list[bytes], int]:
        """The next frames, and how many bytes of the body are in them."""
        taken = []
        if self._headers:
            taken.append(frames.frame(frames.HEADERS, frames.END_HEADERS, self.id, self._headers))
            self._headers = b""
        size = max(0, min(most, self.send_window, len(self._unsent)))
        taken += frames.data(self.id, self._unsent[:size])
        self.send_window -= size
        self._unsent = self._unsent[size:] or b""  # an empty view would keep the whole body alive
        if not self._unsent:
            _wake(self._writer)
            if self._trailers:
                flags = frames.END_HEADERS | frames.END_STREAM
                taken.append(frames.frame(frames.HEADERS, flags, self.id, self._trailers))
                self.response_ended = True
        return taken, size

    def close(self) -> None:
        self.closed = True
        self._received.clear()
        on_close, self.on_close, self.on_data = self.on_close, None, None
        if on_close is not None:
            on_close()
        for waiter in (self._reader, self._writer):
            if waiter is not None:
                waiter.cancel()

    def _future(self) -> asyncio.Future[None]:
        if self.closed:
            raise asyncio.CancelledError
        return asyncio.get_running_loop().create_future()


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
