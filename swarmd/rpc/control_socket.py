"""Connect to the control socket of a local manager.

This module defers expensive imports so that CLI commands start quickly.
"""

import asyncio
import getpass
import grp
import json
import os
import pwd
import socket
import ssl
import stat
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

import grpc
from grpc import aio

from swarmd.errors import PermissionDeniedError, UnavailableError
from swarmd.rpc.channel_options import OPTIONS
from swarmd.system.escaping import grpc_target

CONNECT_TIMEOUT_SECONDS: Final = 5.0


async def dial_control(path: Path | str) -> AbstractAsyncContextManager[aio.Channel]:
    """Open a channel to a control socket, or raise UnavailableError or PermissionDeniedError.

    The server's certificate is trusted as presented, because file permissions protect the socket.
    """
    path = choose_socket(str(path))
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
    # Releases before 0.4.0 present a certificate that a wrong clock makes invalid, but need no TLS.
    # If this fails too, the first call reports the TLS error.
    return await _connect(aio.insecure_channel(grpc_target(path), OPTIONS)) or secure()


def choose_socket(path: str) -> str:
    """Return the user socket if this user can only open that one, and otherwise `path`."""
    if os.access(path, os.W_OK, effective_ids=True) or not os.path.exists(path):  # noqa: PTH110 - never raises
        return path
    from swarmd.config import user_socket  # noqa: PLC0415 - slow to import

    fallback = str(user_socket(path))
    return fallback if os.access(fallback, os.W_OK, effective_ids=True) else path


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

    return parse_identity(parse_chain(_probe_socket(choose_socket(str(path)))[0])[0]).node_id


def _probe_socket(path: str) -> tuple[bytes, bool]:
    """Connect to the socket and return the result of `_handshake`."""
    try:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(CONNECT_TIMEOUT_SECONDS)
            sock.connect(path)
            return _handshake(sock)
    except PermissionError as error:
        raise PermissionDeniedError(describe_permission_error(path)) from error
    except OSError as error:
        raise UnavailableError(_describe_connect_error(path, error)) from error


def describe_permission_error(path: str) -> str:
    """Name the socket's owner and explain how to get access."""
    try:
        info = Path(path).stat()
        owner = pwd.getpwuid(info.st_uid).pw_name
        group = grp.getgrgid(info.st_gid).gr_name
        user = getpass.getuser()
    except (OSError, KeyError):
        return f"permission denied for {path}: run this as the user who runs swarmd (sudo)"
    sudo = "sudo" if info.st_uid == 0 else f"sudo -u {owner}"
    if not info.st_mode & stat.S_IWGRP or group == "root":
        return f"{path} belongs to {owner}: run this with {sudo}"
    return (
        f"{path} belongs to {owner} and group {group}: run this with {sudo}, or join the group:"
        f" sudo usermod -aG {group} {user} (and log in again)"
    )


def _describe_connect_error(path: str, error: OSError) -> str:
    if manager := _find_worker_manager(path):
        return f"this node is a worker: run swarmctl on a manager ({manager})"
    reason = error.strerror or error
    return f"cannot connect to swarmd at {path}: is it running? Check `swarmd status` ({reason})"


def _find_worker_manager(path: str) -> str:
    """If the socket path belongs to a worker node, return the address of its manager.

    The node's status file is read from the default state directory or from one next to the socket.
    """
    from swarmd.config import DEFAULT_STATE_DIR  # noqa: PLC0415 - rarely needed

    default_dir = os.environ.get("SWARMD_STATE_DIR") or DEFAULT_STATE_DIR
    for state_dir in (Path(default_dir), Path(path).parent / "state"):
        try:
            report = json.loads((state_dir / "run" / "node.json").read_bytes())
            if report["control_api"] == path and report["role"] == "worker":
                managers = [process["facts"].get("manager", "") for process in report["processes"]]
                return next(filter(None, managers), "no manager is known yet")
        except (OSError, ValueError, KeyError):
            continue
    return ""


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
