"""Dial the control socket, or a manager: with this node's certificate, or to get one."""

import asyncio
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from datetime import UTC, datetime
from typing import Any, Final

import grpc
from grpc import aio

from swarmd import api
from swarmd.api.protos.ca_pb2_grpc import CAStub
from swarmd.errors import SwarmError, UnauthenticatedError, UnavailableError
from swarmd.rpc.channel_options import OPTIONS
from swarmd.rpc.control_socket import (
    CONNECT_TIMEOUT_SECONDS,
    dial_control,
    fetch_node_id,
    fetch_server_certificate,
)
from swarmd.rpc.errors import from_rpc_error
from swarmd.security.certificates import NodeCertificates, parse_chain, parse_identity
from swarmd.security.identity import Identity
from swarmd.security.root_ca import digest
from swarmd.security.tls import channel_credentials

__all__ = [
    "FAST_KEEPALIVE",
    "OPTIONS",
    "JoinDialer",
    "dial_control",
    "dial_manager",
    "dial_to_join",
    "fetch_node_id",
    "fetch_root",
    "fetch_server_certificate",
]

JoinDialer = Callable[[str, bytes], AbstractAsyncContextManager[aio.Channel]]
# A manager whose host is gone or cut off sends nothing: keepalives find that out soon.
FAST_KEEPALIVE: Final[Mapping[str, Any]] = {
    "grpc.keepalive_time_ms": 2_000,
    "grpc.keepalive_timeout_ms": 2_000,
}


def dial_manager(
    address: str, certificates: NodeCertificates, extra_options: Mapping[str, Any] | None = None
) -> aio.Channel:
    """A channel to a manager's remote port, under mutual TLS; `further` options go before ours."""
    options = [*{**dict(OPTIONS), **(extra_options or {})}.items()]
    return aio.secure_channel(address, channel_credentials(certificates), options=options)


async def fetch_root(address: str, root_digest: str, dial: JoinDialer | None = None) -> bytes:
    """The root CA (PEM) of the manager at HOST:PORT, if it is the one that a join token names.

    `dial` is dial_to_join, or does as it does. Raises UnauthenticatedError when it is another root,
    UnavailableError when nobody answers.
    """
    shown = await check_clock(address)
    async with (dial or dial_to_join)(address, shown) as channel:
        try:
            answer = await CAStub(channel).GetRootCACertificate(
                api.GetRootCACertificateRequest(), timeout=CONNECT_TIMEOUT_SECONDS
            )
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error
    if digest(answer.certificate) != root_digest:
        raise UnauthenticatedError(
            f"the manager at {address} has another root CA than the one in the join token:"
            " the token is of another cluster, or the connection is being intercepted"
        )
    return bytes(answer.certificate)


def dial_to_join(address: str, root_pem: bytes) -> aio.Channel:
    """A channel without a certificate, for the three calls of a node that has none yet."""
    credentials = grpc.ssl_channel_credentials(root_pem)
    return aio.secure_channel(address, credentials, options=OPTIONS)


async def check_clock(address: str) -> bytes:
    """The certificate (PEM) that the manager at HOST:PORT shows, unverified, if it is of this time.

    Raises UnauthenticatedError where it is not, UnavailableError when nobody answers.
    """
    shown = await asyncio.to_thread(_leaf_of_manager, address)
    _check_time(shown, address, time.time())  # the clock that TLS goes by
    return shown


def fetch_identity(address: str) -> Identity | None:
    """The unverified identity of the manager at HOST:PORT; None where nobody answers. Blocks."""
    try:
        return parse_identity(parse_chain(_leaf_of_manager(address))[0])
    except SwarmError:
        return None


def _check_time(shown_pem: bytes, address: str, now: float) -> None:
    """Raises UnauthenticatedError for a certificate of another time; TLS says it less plainly."""
    (shown, *_), here = parse_chain(shown_pem), datetime.fromtimestamp(now, UTC)
    begin, end = shown.not_valid_before_utc, shown.not_valid_after_utc
    if begin <= here < end:
        return
    when = f"begins {begin:%Y-%m-%d %H:%M}" if here < begin else f"ended {end:%Y-%m-%d %H:%M}"
    off = (
        ". If neither is, it was off for long: it gets a new one once most managers run"
        if here >= end
        else ""
    )
    raise UnauthenticatedError(
        f"the certificate of the manager at {address} {when} UTC, and this host's clock says"
        f" {here:%Y-%m-%d %H:%M} UTC: set the clock that is wrong{off}"
    )


def _leaf_of_manager(address: str) -> bytes:
    host, _, port = address.rpartition(":")
    try:
        with socket.create_connection(
            (host.strip("[]"), int(port)), CONNECT_TIMEOUT_SECONDS
        ) as plain:
            return fetch_server_certificate(plain)
    except (OSError, ValueError) as error:
        raise UnavailableError(f"no manager answers at {address}: {error}") from error
