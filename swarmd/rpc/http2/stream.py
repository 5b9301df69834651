"""One request and its response. Each side slows the other down.

The client's window is refilled only while a reader waits, so a stream holds at most one window more
than was asked for. A writer waits in `drain` until the client has room for what was sent.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Protocol

from swarmd.rpc.http2 import frames

Headers = Iterable[tuple[bytes, bytes]]


class Carrier(Protocol):
    """What a stream asks of its connection."""

    def schedule(self, stream: "Stream") -> None:
        """Send what the stream has, as soon as flow control allows."""

    def grant(self, stream: "Stream", size: int) -> None:
        """Let the client send `size` more bytes."""

    def reset(self, stream: "Stream", code: int) -> None:
        """End the stream at once."""


class Stream:
    """For one reader and one writer. Both are cancelled if they wait on a closed stream."""

    def __init__(self, carrier: Carrier, stream_id: int, *, receives: int, sends: int) -> None:
        self.id = stream_id
        self.send_window = sends
        self.request_ended = self.response_ended = False
        self.on_reset: Callable[[], None] | None = None
        """Called if the stream closes before its response has gone out."""
        self._carrier = carrier
        self._closed = False
        self._full_window = self._receive_window = receives
        self._received = bytearray()
        self._headers = self._trailers = b""
        self._unsent: bytes | memoryview = b""
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None

    # For the handler.

    async def read(self, size: int) -> bytes:
        """The request's next `size` bytes; fewer only at its end."""
        while len(self._received) < size and not self.request_ended:
            self._reader = self._future()
            if self._receive_window < self._full_window // 2:
                self._carrier.grant(self, self._full_window - self._receive_window)
                self._receive_window = self._full_window
            await self._reader
        data = bytes(self._received[:size])
        del self._received[:size]
        return data

    def send(self, headers: bytes, body: bytes, trailers: bytes = b"") -> None:
        """Queue header blocks and data; any may be empty. Trailers end the response."""
        if self._closed or self._trailers:
            return
        if body:
            assert not self._unsent, "drain before the next body"
            self._unsent = memoryview(body)
        self._headers += headers
        self._trailers = trailers
        self._carrier.schedule(self)

    async def drain(self) -> None:
        """Return once the connection has taken the body."""
        while self._unsent:
            self._writer = self._future()
            await self._writer

    def cancel(self) -> None:
        """Drop whatever has not gone out yet."""
        if not self._closed:
            self._carrier.reset(self, frames.CANCEL)

    # For the connection.

    @property
    def can_send(self) -> bool:
        """Whether a body waits that the stream's own window has room for."""
        return bool(self._unsent) and self.send_window > 0

    def receive(self, data: bytes, size: int, *, last: bool) -> None:
        """Part of the request; `size` counts its padding too."""
        self._receive_window -= size
        if self.request_ended:
            self._carrier.reset(self, frames.STREAM_CLOSED)
        elif self._receive_window < 0:
            self._carrier.reset(self, frames.FLOW_CONTROL_ERROR)
        else:
            self._received += data
            self.request_ended = last
            _wake(self._reader)

    def take(self, most: int) -> tuple[list[bytes], int]:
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
        self._closed = True
        on_reset, self.on_reset = self.on_reset, None
        if on_reset is not None and not self.response_ended:
            on_reset()
        for waiter in (self._reader, self._writer):
            if waiter is not None:
                waiter.cancel()

    def _future(self) -> asyncio.Future[None]:
        if self._closed:
            raise asyncio.CancelledError
        return asyncio.get_running_loop().create_future()


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
