"""A byte stream to a Docker Engine that can be half-closed, with or without TLS.

`docker exec -i` ends its input and keeps reading. asyncio's TLS transport cannot do that, so TLS
runs on memory buffers here.
"""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Final, TypeVar

_CHUNK: Final = 1 << 16
_T = TypeVar("_T")


class EngineStream:
    """A connection to a Docker Engine. Methods raise OSError if it fails."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._ended = False

    async def start_tls(self, context: ssl.SSLContext, hostname: str | None) -> None:
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=hostname)
        await self._complete(self._tls.do_handshake)

    async def read(self) -> bytes:
        """Return the next bytes, or b"" at the end of the stream."""
        if self._tls is None:
            return await self._reader.read(_CHUNK)
        try:
            return await self._complete(partial(self._tls.read, _CHUNK))
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError):
            return b""

    async def lines(self) -> AsyncIterator[bytes]:
        rest = b""
        while data := await self.read():
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                yield line

    async def write(self, data: bytes) -> None:
        if self._tls is not None:
            self._tls.write(data)
            data = self._outgoing.read()
        self._writer.write(data)
        await self._writer.drain()

    def write_eof(self) -> None:
        """Close the writing side only."""
        self._ended = True
        with contextlib.suppress(OSError):
            self._writer.write_eof()

    def close(self) -> None:
        self._writer.transport.abort()

    async def _complete(self, operation: Callable[[], _T]) -> _T:
        """Repeat a TLS operation until it has received enough data."""
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return operation()
            if self._outgoing.pending and not self._ended:
                self._writer.write(self._outgoing.read())
            if data := await self._reader.read(_CHUNK):
                self._incoming.write(data)
            else:
                self._incoming.write_eof()
