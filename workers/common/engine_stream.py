"""A byte stream to a Docker Engine that can be half-closed, with or without TLS.

`docker exec -i` ends its input and keeps reading. asyncio's TLS transport cannot do that, so TLS
runs on memory buffers here.
"""

import asyncio
import contextlib
import os
import ssl
from collections.abc import AsyncIterator, Callable
from functools import cached_property, partial
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import urlsplit

from swarmd.common import https
from swarmd.errors import UnavailableError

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


class EngineAddress:
    """The address of a Docker Engine, with its TLS settings."""

    def __init__(self, address: str) -> None:
        self.url = urlsplit(address)

    async def connect(self) -> EngineStream:
        """Open a connection, or raise OSError."""
        reader, writer = await (
            asyncio.open_unix_connection(self.url.path)
            if self.url.scheme == "unix"
            else asyncio.open_connection(self.url.hostname, self.port)
        )
        stream = EngineStream(reader, writer)
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(stream.close)
            if self.tls:
                await stream.start_tls(self.tls, self.url.hostname)
            on_failure.pop_all()
        return stream

    @property
    def port(self) -> int:
        return self.url.port or (2376 if self.tls else 2375)

    @cached_property
    def tls(self) -> ssl.SSLContext | None:
        """Read DOCKER_TLS_VERIFY and DOCKER_CERT_PATH as the agent's Docker SDK does."""
        verify, path = os.environ.get("DOCKER_TLS_VERIFY"), os.environ.get("DOCKER_CERT_PATH")
        if self.url.scheme != "tcp" or not (verify or path):
            return None
        directory = Path(path) if path else Path.home() / ".docker"
        context = https.create_context(system_roots=False, verify=bool(verify))
        try:
            context.load_cert_chain(directory / "cert.pem", directory / "key.pem")
            if verify:
                context.load_verify_locations(directory / "ca.pem")
        except OSError as error:
            raise UnavailableError(
                f"cannot load ca.pem, cert.pem and key.pem from {directory}: {error};"
                " check DOCKER_CERT_PATH"
            ) from error
        return context
