"""Accept connections on the listening sockets, and close those that become idle."""

import asyncio
import contextlib
import socket
import ssl
from dataclasses import dataclass
from typing import Final

from swarmd.common import logs
from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks
from workers.web.http.callers import identify_caller
from workers.web.http.connection import CHUNK, Connection
from workers.web.http.limits import Account, ListenerBudgets
from workers.web.http.messages import App

log = logs.get_logger(__name__)
_HANDSHAKE_SECONDS: Final = 10.0
_RETRY_SECONDS: Final = 1.0
_ACCEPT_BATCH: Final = 8  # small, so that a request is read before newer connections can evict it


@dataclass(frozen=True, slots=True)
class _Listener:
    socket: socket.socket
    app: App
    tls: ssl.SSLContext | None
    budgets: ListenerBudgets
    is_user_socket: bool


class Server:
    """An HTTP server that disconnects clients after `idle_seconds` without a request."""

    def __init__(self, clock: Clock, idle_seconds: float) -> None:
        self._clock = clock
        self._idle_seconds = idle_seconds
        self._listeners: list[socket.socket] = []
        self._tasks = OwnedTasks()
        self._clients: dict[asyncio.Task[None], float | None] = {}  # idle since, or None if busy
        self._empty_since = clock.monotonic()

    def listen(
        self,
        listener: socket.socket,
        app: App,
        tls: ssl.SSLContext | None = None,
        *,
        is_user_socket: bool = False,
    ) -> None:
        """Start accepting connections on a socket."""
        listener.setblocking(False)
        self._listeners.append(listener)
        self._watch(_Listener(listener, app, tls, ListenerBudgets(), is_user_socket))

    async def wait_idle(self) -> None:
        """Close idle connections, and return once there have been none for `idle_seconds`.

        The server then stops accepting. New clients wait in the listen backlog for the next web
        process.
        """
        while True:
            now = self._clock.monotonic()
            for task, since in self._clients.items():
                if since is not None and now - since >= self._idle_seconds:
                    task.cancel()
            if not self._clients and now - self._empty_since >= self._idle_seconds:
                break
            await self._clock.sleep(self._idle_seconds / 10)
        self._stop_listening()

    async def close(self) -> None:
        """Stop accepting, and close all connections."""
        self._stop_listening()
        await self._tasks.close()

    def _stop_listening(self) -> None:
        while self._listeners:
            asyncio.get_running_loop().remove_reader(self._listeners.pop())

    def _accept(self, listener: _Listener) -> None:
        """Accept without awaiting, so that no client is accepted while the process exits."""
        for _ in range(_ACCEPT_BATCH):
            try:
                raw_socket, address = listener.socket.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:  # out of descriptors: pause to avoid a busy loop
                log.warning("failed to accept a connection", extra=logs.fields(reason=error))
                loop = asyncio.get_running_loop()
                loop.remove_reader(listener.socket)
                loop.call_later(_RETRY_SECONDS, self._watch, listener)
                return
            host = address[0] if isinstance(address, tuple) else ""
            task = self._tasks.start(self._serve(raw_socket, host, listener), name="client")
            self._clients[task] = self._clock.monotonic()
            task.add_done_callback(self._remove_client)

    def _watch(self, listener: _Listener) -> None:
        if listener.socket in self._listeners:
            asyncio.get_running_loop().add_reader(listener.socket, self._accept, listener)

    def _remove_client(self, task: asyncio.Task[None]) -> None:
        del self._clients[task]
        self._empty_since = self._clock.monotonic()
        if not task.cancelled() and (error := task.exception()):
            log.error("client connection failed", exc_info=error)

    async def _serve(self, raw_socket: socket.socket, host: str, listener: _Listener) -> None:
        task = asyncio.current_task()
        assert task is not None

        def set_idle(is_idle: bool) -> None:
            self._clients[task] = self._clock.monotonic() if is_idle else None

        with contextlib.closing(Account(listener.budgets, host, task.cancel)) as account:
            try:
                reader, writer = await _open_streams(raw_socket, listener.tls)
            except OSError as error:  # includes a missing or untrusted client certificate
                log.info("rejected client connection", extra=logs.fields(reason=error))
                return
            try:
                caller = identify_caller(writer.transport, is_user_socket=listener.is_user_socket)
                await Connection(
                    reader, writer, listener.app, caller, set_idle, account=account
                ).serve()
                account.end_request()
                set_idle(True)
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()
            finally:
                # close() alone keeps the socket open for as long as the client does not read.
                if raw_socket.fileno() >= 0:
                    writer.transport.abort()


async def _open_streams(
    raw_socket: socket.socket, tls: ssl.SSLContext | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=CHUNK // 4)
    protocol = _BoundedProtocol(reader)
    transport, _ = await loop.connect_accepted_socket(
        lambda: protocol,
        raw_socket,
        ssl=tls,
        ssl_handshake_timeout=_HANDSHAKE_SECONDS if tls else None,
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


class _BoundedProtocol(asyncio.StreamReaderProtocol, asyncio.BufferedProtocol):
    """Read at most CHUNK bytes at a time. By default, asyncio reads 256 KiB per connection."""

    _buffer: Final = memoryview(bytearray(CHUNK))  # shared: it is copied before the next read

    def get_buffer(self, _sizehint: int, /) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.data_received(bytes(self._buffer[:nbytes]))
