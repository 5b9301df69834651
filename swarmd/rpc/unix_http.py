"""HTTP over a Unix socket."""

import socket
from http.client import HTTPConnection


class UnixConnection(HTTPConnection):
    """An HTTPConnection that connects to a socket path instead of a host and port."""

    def __init__(self, path: str, timeout: float = 30.0) -> None:
        super().__init__("docker", timeout=timeout)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)
