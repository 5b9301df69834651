"""A small threaded WSGI server for the metrics and debug pages, with limits per client."""

import asyncio
import contextlib
import io
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AsyncExitStack
from functools import partial
from http import HTTPStatus
from socketserver import TCPServer, ThreadingMixIn
from typing import Any, Final
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from swarmd.common.logs import fields, get_logger
from swarmd.errors import CannotBootError
from workers.common.budgets import Budget, ConnectionTable, Limit, OverBudgetError, Slot

log = get_logger(__name__)

App = Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]
_CONNECTIONS: Final = Limit("connections", per_client=32, total=64)
_REQUESTS: Final = Limit("concurrent requests", per_client=8, total=16)
_MAX_HEAD_BYTES: Final = 32 << 10
_TIMEOUT_SECONDS: Final = 5.0  # to receive the whole request, and again to send the response


class _Handler(WSGIRequestHandler):
    server: "_Server"
    error_content_type = "text/plain; charset=utf-8"
    error_message_format = "%(explain)s\n"

    def handle(self) -> None:
        """Read the request within the limits, then let wsgiref parse and serve it."""
        self.requestline = self.request_version = self.command = ""  # send_error needs them
        try:
            head = self._read_head()
        except TimeoutError:
            reason = f"request incomplete after {_TIMEOUT_SECONDS:g} s"
            self.send_error(HTTPStatus.REQUEST_TIMEOUT, explain=reason)
            return
        if len(head) > _MAX_HEAD_BYTES:
            reason = f"request headers exceed {_MAX_HEAD_BYTES} bytes"
            self.send_error(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, explain=reason)
            return
        self.rfile.close()
        self.rfile = io.BytesIO(head)
        self.connection.settimeout(_TIMEOUT_SECONDS)
        try:
            with self.server.serving(self.connection):
                super().handle()
        except OverBudgetError as error:
            self.send_error(error.status, explain=str(error))

    def _read_head(self) -> bytes:
        head, deadline = b"", time.monotonic() + _TIMEOUT_SECONDS
        while len(head) <= _MAX_HEAD_BYTES and b"\n\r\n" not in head and b"\n\n" not in head:
            if (remaining := deadline - time.monotonic()) <= 0:
                raise TimeoutError
            self.connection.settimeout(remaining)
            if not (data := self.connection.recv(_MAX_HEAD_BYTES)):
                raise ConnectionAbortedError("the client disconnected")
            head += data
        return head

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - wsgiref's name
        log.debug("http", extra=fields(request=format % args))


class _Server(ThreadingMixIn, WSGIServer):
    """A WSGI server with one thread per client, so that slow clients do not block others.

    At the connection limit, a connection that has not sent its request yet is evicted.
    """

    daemon_threads = True  # do not wait for clients at shutdown
    request_queue_size = 64

    def __init__(self, host: str, port: int) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._clients: dict[socket.socket, Slot] = {}
        self._connections = ConnectionTable(_CONNECTIONS)
        self._requests = Budget(_REQUESTS)
        self._lock = threading.Lock()
        super().__init__((host, port), _Handler)

    def server_bind(self) -> None:
        """Bind the socket without HTTPServer's hostname lookup, which can be slow."""
        TCPServer.server_bind(self)
        self.server_name, self.server_port = str(self.server_address[0]), self.server_address[1]
        self.setup_environ()

    def process_request(self, request: Any, client_address: Any) -> None:
        with self._lock:
            evict = partial(_disconnect, request)
            self._clients[request] = self._connections.add(client_address[0], evict)
        super().process_request(request, client_address)

    @contextlib.contextmanager
    def serving(self, connection: socket.socket) -> Iterator[None]:
        """Account for a request and protect it from eviction. Raises OverBudgetError."""
        with self._lock:
            slot = self._clients[connection]
            self._requests.acquire(slot.client)
            slot.busy = True
        try:
            yield
        finally:
            with self._lock:
                self._requests.release(slot.client)
                slot.busy = False

    def shutdown_request(self, request: Any) -> None:
        with self._lock:
            if slot := self._clients.pop(request, None):
                self._connections.discard(slot)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:  # noqa: ARG002
        log.debug(
            "HTTP request failed", extra=fields(client=client_address, reason=sys.exception())
        )


def _disconnect(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):  # the client has already disconnected
        connection.shutdown(socket.SHUT_RDWR)  # its thread closes it


async def serve(stack: AsyncExitStack, flag: str, address: str, app: App) -> None:
    """Serve the application until `stack` exits. Raise CannotBootError if binding fails."""
    host, _, port = address.rpartition(":")
    try:
        server = _Server(host.strip("[]"), int(port))
    except (OSError, ValueError, OverflowError) as error:
        raise CannotBootError(f"{flag} {address}: cannot listen: {error}") from error
    server.set_app(with_head(app))
    stack.callback(server.server_close)
    stack.push_async_callback(asyncio.to_thread, server.shutdown)  # takes up to half a second
    threading.Thread(target=server.serve_forever, name=flag.strip("-"), daemon=True).start()
    log.info("serving HTTP", extra=fields(flag=flag, address=address))


def with_head(app: App) -> App:
    """Wrap a WSGI application to handle HEAD like GET, without the body."""

    def wrapper(environ: dict[str, Any], start: Callable[..., Any]) -> Iterable[bytes]:
        if environ["REQUEST_METHOD"] != "HEAD":
            return app(environ, start)
        response: list[Any] = []
        body = app({**environ, "REQUEST_METHOD": "GET"}, lambda *args: response.extend(args))
        status, headers = response[:2]
        start(status, [*headers, ("Content-Length", str(sum(map(len, body))))])
        return []

    return wrapper
