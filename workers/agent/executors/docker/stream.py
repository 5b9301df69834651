"""Expose a streaming Docker SDK response as an async iterator.

The SDK blocks, and long-lived streams would exhaust a pool, so each stream has its own thread.
Buffered data is delivered in one chunk, because a thread switch per line is too expensive. The
thread pauses while the buffer is full, and is cancelled by shutting down its socket.
"""

import asyncio
import contextlib
import json
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from typing import Any, Final

from requests import Response

_MAX_BUFFER_BYTES: Final = 1 << 20


async def read_chunks(open_response: Callable[[], Response]) -> AsyncGenerator[bytes, None]:
    """Yield the response body as it arrives. Errors from the reader thread propagate."""
    reader = _Reader(open_response, asyncio.get_running_loop())
    threading.Thread(target=reader.read, name="docker-stream", daemon=True).start()
    try:
        while chunk := await reader.next_chunk():
            yield chunk
        if reader.error is not None:
            raise reader.error
    finally:
        reader.close()


async def json_lines(body: AsyncGenerator[bytes, None]) -> AsyncIterator[dict[str, Any]]:
    """Parse a stream of newline-delimited JSON."""
    partial_line = b""
    async with aclosing(body):
        async for chunk in body:
            *lines, partial_line = (partial_line + chunk).split(b"\n")
            for line in lines:
                if line.strip():
                    yield json.loads(line)


class _Reader:
    """A bounded buffer that a thread fills and the event loop consumes."""

    def __init__(
        self, open_response: Callable[[], Response], loop: asyncio.AbstractEventLoop
    ) -> None:
        self._open = open_response
        self._loop = loop
        self._condition = threading.Condition()  # Guards the next four attributes.
        self._response: Response | None = None
        self._buffer = bytearray()
        self._at_eof = False
        self._is_closed = False  # Set when the consumer stops reading.
        self._readable = asyncio.Event()
        self.error: Exception | None = None

    def read(self) -> None:
        """Open the response and copy it into the buffer. This runs in the reader thread."""
        try:
            with self._open() as response:
                self._copy_body(response)
        except Exception as error:  # noqa: BLE001 - re-raised in the consumer
            self.error = error
        with self._condition:
            self._at_eof = True
        self._notify()

    async def next_chunk(self) -> bytes:
        """Wait for data and return all of it, or empty bytes at the end of the stream."""
        while True:
            self._readable.clear()
            with self._condition:
                data, self._buffer = bytes(self._buffer), bytearray()
                self._condition.notify_all()
                if data or self._at_eof:
                    return data
            await self._readable.wait()

    def close(self) -> None:
        """Signal the reader thread to exit."""
        with self._condition:
            self._is_closed = True
            self._condition.notify_all()
            if self._response is not None:
                # The socket is already closed if the stream has just ended.
                with contextlib.suppress(OSError, ValueError, RuntimeError):
                    self._response.raw.shutdown()

    def _copy_body(self, response: Response) -> None:
        with self._condition:
            self._response = response
        try:
            for chunk in response.iter_content(chunk_size=None):
                if not self._put(chunk):
                    return
        finally:
            with self._condition:
                self._response = None

    def _put(self, chunk: bytes) -> bool:
        """Append a chunk once the buffer has space. Return False if the reader was closed."""
        with self._condition:
            self._condition.wait_for(
                lambda: len(self._buffer) < _MAX_BUFFER_BYTES or self._is_closed
            )
            if self._is_closed:
                return False
            was_empty = not self._buffer
            self._buffer += chunk
        if was_empty:
            self._notify()
        return True

    def _notify(self) -> None:
        with contextlib.suppress(RuntimeError):  # The event loop is already closed.
            self._loop.call_soon_threadsafe(self._readable.set)
