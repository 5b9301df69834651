"""A frame-level gRPC client, for requests that real clients do not send."""

import asyncio
import contextlib
import itertools
import ssl
import struct
from collections import defaultdict
from pathlib import Path

import hpack

from swarmd.rpc.http2 import frames
from swarmd.security.tls import client_context


def prefix(size, flag=0):
    return struct.pack(">BI", flag, size)


def encode(message):
    return prefix(message.ByteSize()) + message.SerializeToString()


class RawClient:
    """Never answers pings or opens its receive window."""

    def __init__(self, reader, writer):
        self.write = writer.write
        self.headers = defaultdict(dict)
        self.settings = {}
        self.windows = defaultdict(lambda: frames.DEFAULT_WINDOW)
        self.goaway = None
        self.pings = self._pongs = 0
        self.closed = False
        self._reader = reader
        self._ids = itertools.count(1, 2)
        self._decoder = hpack.Decoder()

    def call(self, method, body=b"", headers=(), *, end=False):
        """Start a call and return its stream ID."""
        stream_id = next(self._ids)
        fields = {":method": "POST", ":scheme": "https", ":authority": "localhost"}
        fields |= {":path": f"/docker.swarmkit.v1.{method}", "te": "trailers"}
        fields |= {"content-type": "application/grpc", **dict(headers)}
        block, kind = frames.header_block(fields.items()), frames.HEADERS
        while block:
            part, block = block[: frames.MAX_PAYLOAD_BYTES], block[frames.MAX_PAYLOAD_BYTES :]
            self.write(frames.frame(kind, 0 if block else frames.END_HEADERS, stream_id, part))
            kind = frames.CONTINUATION
        self.send(stream_id, body, end=end)
        return stream_id

    def send(self, stream_id, body, *, end=False):
        self.windows[stream_id] -= len(body)
        last = frames.frame(frames.DATA, frames.END_STREAM, stream_id) if end else b""
        self.write(b"".join(frames.data(stream_id, body)) + last)

    async def upload(self, stream_id, size):
        """Send zeros as flow control allows; return False if the server ends the call first."""
        while size:
            await self.wait(lambda: self.windows[stream_id] or self.headers[stream_id])
            if self.headers[stream_id]:
                return False
            part = min(size, self.windows[stream_id])
            self.send(stream_id, bytes(part))
            size -= part
        return True

    async def status(self, stream_id):
        headers = self.headers[stream_id]
        await self.wait(lambda: "grpc-status" in headers)
        return int(headers["grpc-status"]), headers.get("grpc-message", "")

    async def sync(self):
        """Wait until the server has read all frames and started their handlers."""
        for expected in (self._pongs + 1, self._pongs + 2):
            self.write(frames.frame(frames.PING, 0, 0, bytes(8)))
            await self.wait(lambda expected=expected: self._pongs >= expected)

    async def wait(self, condition):
        async with asyncio.timeout(60):
            while not condition():
                assert not self.closed, self.goaway
                try:
                    word, flags, stream_id = frames.HEADER.unpack(await self._reader.readexactly(9))
                    payload = await self._reader.readexactly(word >> 8)
                except (OSError, EOFError):
                    self.closed = True
                else:
                    self._record(word & 0xFF, flags, stream_id, payload)

    def _record(self, kind, flags, stream_id, payload):
        if kind == frames.HEADERS:
            self.headers[stream_id].update(self._decoder.decode(payload))
        elif kind == frames.SETTINGS:
            self.settings.update(frames.SETTING.iter_unpack(payload))
        elif kind == frames.WINDOW_UPDATE:
            self.windows[stream_id] += int.from_bytes(payload)
        elif kind == frames.GOAWAY:
            self.goaway = payload[8:].decode()
        elif kind == frames.PING:
            self._pongs += flags
            self.pings += not flags


@contextlib.asynccontextmanager
async def connect(address, certificates=None, preface=frames.PREFACE + frames.settings({})):  # noqa: B008
    """Connect to a Unix socket, or with TLS to HOST:PORT."""
    if isinstance(address, Path):
        reader, writer = await asyncio.open_unix_connection(address)
    else:
        if certificates:
            context = client_context(certificates, certificates.root_pem)
        else:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        host, port = address.split(":")
        reader, writer = await asyncio.open_connection(
            host, port, ssl=context, server_hostname="swarm-manager"
        )
    try:
        writer.write(preface)
        yield RawClient(reader, writer)
    finally:
        writer.transport.abort()
