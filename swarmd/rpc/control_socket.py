"""Connect to the control socket of a local manager.

This module defers expensive imports so that CLI commands start quickly.
"""

import asyncio
import socket
import ssl
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

import grpc
from grpc import aio

from swarmd.errors import UnavailableError
from swarmd.rpc import local_socket
from swarmd.rpc.channel_options import OPTIONS
from swarmd.system.escaping import grpc_target

CONNECT_TIMEOUT_SECONDS: Final = 5.0


async def dial_control(path: Path | str) -> AbstractAsyncContextManager[aio.Channel]:
    """Open a channel to a control socket, or raise UnavailableError or PermissionDeniedError.

    The server's certificate is trusted as presented, because file permissions protect the socket.
    """
    path = local_socket.choose_socket(str(path))
    certificate, offers_http2 = await asyncio.to_thread(_probe_socket, path)
    if not offers_http2:  # SwarmKit managers omit ALPN after renewing their certificate
        from swarmd.rpc.tunnel import control_tunnel  # noqa: PLC0415 - rarely needed

        return control_tunnel(path, certificate)
    credentials = grpc.ssl_channel_credentials(certificate)
    secure = partial(aio.secure_channel, grpc_target(path), credentials, options=OPTIONS)
    if channel := await _connect(secure()):
        return channel
    if (await asyncio.to_thread(_probe_socket, path))[0] != certificate:
        return await dial_control(path)  # the manager renewed its certificate after the probe
    return secure()  # The first call reports the TLS error.


async def _connect(channel: aio.Channel) -> aio.Channel | None:
    """Return the channel once it is connected, or close it and return None."""
    async with AsyncExitStack() as cleanup:
        cleanup.push_async_exit(channel)
        if await _try_connect(channel):
            cleanup.pop_all()
            return channel
    return None


async def _try_connect(channel: aio.Channel) -> bool:
    states = grpc.ChannelConnectivity
    while (state := channel.get_state(try_to_connect=True)) in (states.IDLE, states.CONNECTING):
        await channel.wait_for_state_change(state)
    return state is states.READY


def fetch_node_id(path: Path | str) -> str:
    """Return the ID of the node that serves the socket. Blocks, and raises like `dial_control`."""
    # This import would double the start-up time of every command, and few commands need it.
    from swarmd.security.certificates import parse_chain, parse_identity  # noqa: PLC0415

    return parse_identity(parse_chain(_probe_socket(str(path))[0])[0]).node_id


def _probe_socket(path: str) -> tuple[bytes, bool]:
    """Connect to the socket and return the result of `_handshake`."""
    try:
        with local_socket.connect(path, CONNECT_TIMEOUT_SECONDS) as sock:
            return _handshake(sock)
    except OSError as error:
        raise UnavailableError(local_socket.describe_connect_error(path, error)) from error


def fetch_server_certificate(sock: socket.socket) -> bytes:
    """Return the server's unverified certificate (PEM), or raise OSError."""
    return _handshake(sock)[0]


def _handshake(sock: socket.socket) -> tuple[bytes, bool]:
    """Return the server's certificate and whether it negotiated HTTP/2, which grpcio requires."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    with context.wrap_socket(sock) as tls_socket:
        certificate = tls_socket.getpeercert(binary_form=True)
        offers_http2 = tls_socket.selected_alpn_protocol() == "h2"
    if not certificate:
        raise ConnectionError("the server presented no certificate")
    return ssl.DER_cert_to_PEM_cert(certificate).encode(), offers_http2
