"""Dial the control socket of a manager on this host; light, for a command's quick start."""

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
from pathlib import Path
from typing import Final

import grpc
from grpc import aio

from swarmd.errors import PermissionDeniedError, UnavailableError
from swarmd.rpc.channel_options import OPTIONS
from swarmd.system.escaping import grpc_target

CONNECT_TIMEOUT_SECONDS: Final = 5.0


async def dial_control(path: Path | str) -> AbstractAsyncContextManager[aio.Channel]:
    """A channel to the manager behind a control socket; raises UnavailableError in one clear line.

    Trusts the certificate that the socket shows: permission to open the file is proof enough.
    """
    shown, offers_http2 = await asyncio.to_thread(_control, str(path))
    if not offers_http2:  # SwarmKit's managers, after they renewed their certificate
        from swarmd.rpc.tunnel import control_tunnel  # noqa: PLC0415 - few commands need it

        return control_tunnel(str(path), shown)
    credentials = grpc.ssl_channel_credentials(shown)
    async with AsyncExitStack() as unless_returned:
        channel = aio.secure_channel(grpc_target(path), credentials, options=OPTIONS)
        unless_returned.push_async_exit(channel)
        if await _connects(channel) or (await asyncio.to_thread(_control, str(path)))[0] == shown:
            unless_returned.pop_all()
            return channel  # if it failed, its first call says why
    return await dial_control(path)  # the manager renewed its certificate since we looked


async def _connects(channel: aio.Channel) -> bool:
    states = grpc.ChannelConnectivity
    while (state := channel.get_state(try_to_connect=True)) in (states.IDLE, states.CONNECTING):
        await channel.wait_for_state_change(state)
    return state is states.READY


def fetch_node_id(path: Path | str) -> str:
    """The id of the node whose control socket that is; blocks; raises as `dial_control`."""
    # Half of a command's start would be for this import, and few need it.
    from swarmd.security.certificates import parse_chain, parse_identity  # noqa: PLC0415

    return parse_identity(parse_chain(_control(str(path))[0])[0]).node_id


def _control(path: str) -> tuple[bytes, bool]:
    """What `_hello` tells of that socket."""
    try:
        with socket.socket(socket.AF_UNIX) as plain:
            plain.settimeout(CONNECT_TIMEOUT_SECONDS)
            plain.connect(path)
            return _hello(plain)
    except PermissionError as error:
        raise PermissionDeniedError(describe_permission_error(path)) from error
    except OSError as error:
        raise UnavailableError(_no_answer(path, error)) from error


def describe_permission_error(path: str) -> str:
    """Whose socket it is, and how to get in; only its group may be joined."""
    try:
        about = Path(path).stat()
        owner = pwd.getpwuid(about.st_uid).pw_name
        group = grp.getgrgid(about.st_gid).gr_name
        user = getpass.getuser()
    except (OSError, KeyError):
        return f"{path} may not be opened: run this as the user who runs swarmd (sudo)"
    sudo = "sudo" if about.st_uid == 0 else f"sudo -u {owner}"
    if not about.st_mode & stat.S_IWGRP or group == "root":
        return f"{path} belongs to {owner}: run this with {sudo}"
    return (
        f"{path} belongs to {owner} and group {group}: run this with {sudo}, or join the group:"
        f" sudo usermod -aG {group} {user} (and log in again)"
    )


def _no_answer(path: str, error: OSError) -> str:
    if manager := _manager_of_worker(path):
        return f"this node is a worker: ask a manager, where swarmctl runs as well ({manager})"
    why = error.strerror or error
    return f"no swarmd answers at {path}: is it running? `swarmd status` tells ({why})"


def _manager_of_worker(path: str) -> str:
    """The manager that the node there follows, if it is a worker, by the node's own report.

    Its state directory is the usual one, or lies beside the socket.
    """
    from swarmd.config import DEFAULT_STATE_DIR  # noqa: PLC0415  as above

    usual = os.environ.get("SWARMD_STATE_DIR") or DEFAULT_STATE_DIR
    for state_dir in (Path(usual), Path(path).parent / "state"):
        try:
            report = json.loads((state_dir / "run" / "node.json").read_bytes())
            if report["control_api"] == path and report["role"] == "worker":
                found = [one["facts"].get("manager", "") for one in report["processes"]]
                return next(filter(None, found), "no manager is known yet")
        except (OSError, ValueError, KeyError):
            continue
    return ""


def fetch_server_certificate(plain: socket.socket) -> bytes:
    """The certificate (PEM) that a server shows in a TLS handshake, unverified; raises OSError."""
    return _hello(plain)[0]


def _hello(plain: socket.socket) -> tuple[bytes, bool]:
    """That certificate, and whether the server offers HTTP/2, as gRPC insists."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    with context.wrap_socket(plain) as secured:
        shown = secured.getpeercert(binary_form=True)
        offers_http2 = secured.selected_alpn_protocol() == "h2"
    if not shown:
        raise ConnectionError("it shows no certificate")
    return ssl.DER_cert_to_PEM_cert(shown).encode(), offers_http2
