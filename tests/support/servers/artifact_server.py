"""Build archives, and serve them over HTTP on loopback.

with artifact_server() as server:
    url = server.add("app.tar", tar_of({"run": b"#!/bin/sh"}))
    server.handlers["/broken"] = lambda request: request.send_error(500)
"""

import contextlib
import hashlib
import io
import tarfile
import threading
from collections.abc import Callable, Iterator, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class Request(BaseHTTPRequestHandler):
    server: "ArtifactServer"

    def do_GET(self) -> None:
        self.server.requests.append((self.path, dict(self.headers)))
        with contextlib.suppress(ConnectionError):
            self.server.handlers.get(self.path, lambda request: request.send_error(404))(self)

    def reply(self, body: bytes, status: int = 200, **headers: str) -> None:
        """Send a response. Write Content_Length to announce a different length."""
        self.send_response(status)
        for name, value in ({"Content_Length": str(len(body))} | headers).items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        """Keep the test output clean."""


class ArtifactServer(ThreadingHTTPServer):
    """A server that records the path and headers of each request."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.handlers: dict[str, Callable[[Request], None]] = {}
        self.requests: list[tuple[str, dict[str, str]]] = []
        self.closing = threading.Event()

    def add(self, name: str, body: bytes, **headers: str) -> str:
        """Serve a file and return its URL."""
        self.handlers[f"/{name}"] = lambda request: request.reply(body, **headers)
        return f"{self.url}/{name}"

    def count(self, name: str) -> int:
        return sum(path == f"/{name}" for path, _ in self.requests)


@contextlib.contextmanager
def artifact_server() -> Iterator[ArtifactServer]:
    with ArtifactServer() as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.closing.set()
            server.shutdown()


def entry(name: str, kind: bytes, target: str = "", **fields: Any) -> tarfile.TarInfo:
    """Build a tar entry without content."""
    info = tarfile.TarInfo(name)
    info.type, info.linkname = kind, target
    for field, value in fields.items():
        setattr(info, field, value)
    return info


def tar_of(*members: Mapping[str, bytes] | tarfile.TarInfo, compression: str = "") -> bytes:
    """Build a tar archive from entries and from executable files by name."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode=f"w:{compression}") as archive:  # type: ignore[call-overload]
        for member in members:
            if isinstance(member, tarfile.TarInfo):
                archive.addfile(member)
                continue
            for name, data in member.items():
                info = entry(name, tarfile.REGTYPE, size=len(data), mode=0o755)
                archive.addfile(info, io.BytesIO(data))
    return buffer.getvalue()


def pin(url: str, content: bytes) -> str:
    return f"{url}@sha256:{hashlib.sha256(content).hexdigest()}"
