"""A TLS proxy for managers that do not negotiate ALPN, which grpcio requires.

    gRPC ── plaintext, private Unix socket ──▶ tunnel ── TLS ──▶ manager

SwarmKit and Docker managers stop offering HTTP/2 through ALPN after they renew their certificate,
which older Go clients tolerate. The tunnel verifies certificates as usual. It carries a single
connection, and closes both sides when either one closes.
"""

import asyncio
import contextlib
import ssl
import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Final

from grpc import aio

from swarmd.common.concurrency import time_limit
from swarmd.errors import NoHttp2Error, UnavailableError
from swarmd.rpc.channel_options import OPTIONS
from swarmd.security.identity import MANAGER
from swarmd.security.tls import manager_context
from swarmd.system.escaping import grpc_target
from swarmd.system.network.streams import Streams, relay

_CONNECT_TIMEOUT_SECONDS: Final = 10.0


class Tunnels:
    """A channel factory that records which managers need a tunnel."""

    def __init__(self) -> None:
        self._needed: set[str] = set()

    @contextlib.asynccontextmanager
    async def channel(
        self,
        address: str,
        dial: Callable[[], aio.Channel],
        context: Callable[[], ssl.SSLContext],
    ) -> AsyncIterator[aio.Channel]:
        """Open a channel with `dial`, or a tunnel if an earlier block raised NoHttp2Error."""
        if address not in self._needed:
            try:
                async with dial() as channel:
                    yield channel
            except NoHttp2Error:
                self._needed.add(address)
                raise
            return
        async with _connect_tls(address, context()) as upstream:
            if _offers_http2(upstream[1]):  # the manager has restarted
                self._needed.discard(address)
            async with (
                _serve_proxy(upstream) as target,
                aio.insecure_channel(target, OPTIONS) as channel,
            ):
                yield channel


@contextlib.asynccontextmanager
async def control_tunnel(path: str, certificate_pem: bytes) -> AsyncIterator[aio.Channel]:
    """Open a tunneled channel to a control socket, which must present this certificate."""
    async with (
        _connect_tls(path, manager_context(certificate_pem)) as upstream,
        _serve_proxy(upstream) as target,
        aio.insecure_channel(target, OPTIONS) as channel,
    ):
        yield channel


@contextlib.asynccontextmanager
async def _connect_tls(address: str, context: ssl.SSLContext) -> AsyncIterator[Streams]:
    """Open a TLS connection to HOST:PORT or a socket path.

    Raises UnavailableError if the server is unreachable or untrusted.
    """
    host, _, port = address.rpartition(":")
    try:
        async with time_limit(_CONNECT_TIMEOUT_SECONDS):
            if "/" in address:
                reader, writer = await asyncio.open_unix_connection(
                    address, ssl=context, server_hostname=MANAGER
                )
            else:
                reader, writer = await asyncio.open_connection(
                    host.strip("[]"), int(port), ssl=context, server_hostname=MANAGER
                )
    except (OSError, ValueError) as error:
        reason = str(error) or "timed out"
        raise UnavailableError(f"cannot connect to {address}: {reason}") from error
    with contextlib.closing(writer):
        yield reader, writer


def _offers_http2(writer: asyncio.StreamWriter) -> bool:
    tls: ssl.SSLObject = writer.get_extra_info("ssl_object")
    return tls.selected_alpn_protocol() == "h2"


@contextlib.asynccontextmanager
async def _serve_proxy(upstream: Streams) -> AsyncIterator[str]:
    """Yield a gRPC target whose first connection is relayed to `upstream`."""
    unused = [upstream]

    async def on_connect(*client: *Streams) -> None:
        with contextlib.closing(client[1]):
            if unused:
                await relay(client, unused.pop())

    with tempfile.TemporaryDirectory(prefix="swarmd-") as directory:
        path = Path(directory) / "tunnel"
        server = await asyncio.start_unix_server(on_connect, path)
        try:
            yield grpc_target(path)
        finally:
            server.close()
