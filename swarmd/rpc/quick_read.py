"""Reads from a manager's control socket without gRPC, whose import takes longer than a whole list.

It knows as much HTTP/2 as a sound answer of our own managers needs, and no TLS, which they do not
ask for on a control socket. Whatever else comes, an error or words that it does not know, it gives
up: the caller asks again by way of gRPC.
"""

import socket
import struct
from collections.abc import Iterable, Iterator
from typing import Final

from swarmd.rpc.http2 import frames

_SECONDS: Final = 30.0
# No table of headers, so that each comes in full; no pushes; windows of any size.
_OURS: Final = {
    frames.HEADER_TABLE_SIZE: 0,
    frames.ENABLE_PUSH: 0,
    frames.INITIAL_WINDOW_SIZE: frames.LARGEST,
}
_SOUND: Final = b"\x0bgrpc-status\x010"


class NoQuickAnswerError(Exception):
    """Ask by way of gRPC."""


class QuickReader:
    """One connection, opened by the first question."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._server: socket.socket | None = None
        self._stream = -1

    def ask(self, method: str, request: bytes, metadata: Iterable[tuple[str, str]]) -> list[bytes]:
        """The messages of the answer; raises NoQuickAnswerError."""
        if len(request) + 5 > frames.FIRST_WINDOW:
            raise NoQuickAnswerError
        try:
            self._server = server = self._server or _connect(self._path)
            self._stream += 2
            server.sendall(b"".join(_question(self._stream, method, request, metadata)))
            return list(_messages(b"".join(self._answer(server))))
        except (OSError, EOFError, struct.error) as error:
            raise NoQuickAnswerError from error

    def close(self) -> None:
        if self._server is not None:
            self._server.close()

    def _answer(self, server: socket.socket) -> Iterator[bytes]:
        """The data of this stream, up to its end, which has to be sound."""
        while True:
            head = _exactly(server, 9)
            size, kind, flags = int.from_bytes(head[:3]), head[3], head[4]
            payload = _exactly(server, size)
            if kind in (frames.SETTINGS, frames.PING):
                if not flags & frames.ACK:
                    server.sendall(
                        frames.frame(kind, frames.ACK, 0, payload if kind == frames.PING else b"")
                    )
            elif kind == frames.WINDOW_UPDATE:
                pass
            elif int.from_bytes(head[5:]) != self._stream or flags & (
                frames.PADDED | frames.HAS_PRIORITY
            ):
                raise EOFError
            elif kind == frames.DATA:
                yield payload
            elif kind != frames.HEADERS or not flags & frames.END_HEADERS:
                raise EOFError
            elif flags & frames.END_STREAM:
                if _SOUND not in payload:
                    raise EOFError
                return


def _connect(path: str) -> socket.socket:
    server = socket.socket(socket.AF_UNIX)
    window = frames.window_update(0, frames.LARGEST - frames.FIRST_WINDOW)
    try:
        server.settimeout(_SECONDS)
        server.connect(path)
        server.sendall(frames.PREFACE + frames.settings(_OURS) + window)
    except BaseException:
        server.close()
        raise
    return server


def _question(
    stream: int, method: str, request: bytes, metadata: Iterable[tuple[str, str]]
) -> Iterator[bytes]:
    headers = (
        (":method", "POST"),
        (":scheme", "https"),
        (":path", method),
        (":authority", "localhost"),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
        ("grpc-timeout", f"{_SECONDS:.0f}S"),
        *metadata,
    )
    yield frames.frame(frames.HEADERS, frames.END_HEADERS, stream, frames.header_block(headers))
    yield from frames.data(stream, struct.pack(">BI", 0, len(request)) + request)
    yield frames.frame(frames.DATA, frames.END_STREAM, stream)


def _messages(data: bytes) -> Iterator[bytes]:
    begin = 0
    while begin < len(data):
        compressed, size = struct.unpack_from(">BI", data, begin)
        begin += 5 + size
        if compressed or len(data) < begin:
            raise EOFError
        yield data[begin - size : begin]


def _exactly(server: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        part = server.recv(size - len(data))
        if not part:
            raise EOFError
        data += part
    return bytes(data)
