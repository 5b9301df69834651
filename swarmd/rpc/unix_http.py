"""HTTP over a Unix socket."""

import socket
import xmlrpc.client
from http.client import HTTPConnection
from typing import Any


class UnixConnection(HTTPConnection):
    """An HTTPConnection that connects to a socket path instead of a host and port."""

    def __init__(self, path: str, timeout: float | None = 30.0) -> None:
        super().__init__("docker", timeout=timeout)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


class UnixTransport(xmlrpc.client.Transport):
    """XML-RPC over a Unix socket. The equivalent in supervisor.xmlrpc has no timeout."""

    def __init__(self, path: str, timeout: float | None) -> None:
        super().__init__()
        self._path = path
        self._timeout = timeout

    def make_connection(self, _host: Any) -> HTTPConnection:
        connection = self._connection[1] or UnixConnection(self._path, self._timeout)
        self._connection = "localhost", connection
        return connection
