"""Open gRPC channels to a manager, either with a node certificate or to obtain one."""

import asyncio
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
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
from swarmd.security.certificates import (
    NodeCertificates,
    parse_chain,
    parse_identity,
    validity_error,
)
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
# Frequent keepalives quickly detect a manager whose host is down or unreachable.
FAST_KEEPALIVE: Final[Mapping[str, Any]] = {
    "grpc.keepalive_time_ms": 2_000,
    "grpc.keepalive_timeout_ms": 2_000,
}


def dial_manager(
    address: str, certificates: NodeCertificates, extra_options: Mapping[str, Any] | None = None
) -> aio.Channel:
    """Open a mutual TLS channel to a manager. `extra_options` override the defaults."""
    options = [*{**dict(OPTIONS), **(extra_options or {})}.items()]
    return aio.secure_channel(address, channel_credentials(certificates), options=options)


async def fetch_root(address: str, root_digest: str, dial: JoinDialer | None = None) -> bytes:
    """Fetch a manager's root CA certificate (PEM) and verify it against a join token's digest.

    `dial` defaults to `dial_to_join`. Raises UnauthenticatedError if the digest does not match, or
    UnavailableError if the manager is unreachable.
    """
    certificate = await check_clock(address)
    async with (dial or dial_to_join)(address, certificate) as channel:
        try:
            response = await CAStub(channel).GetRootCACertificate(
                api.GetRootCACertificateRequest(), timeout=CONNECT_TIMEOUT_SECONDS
            )
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error
    if digest(response.certificate) != root_digest:
        raise UnauthenticatedError(
            f"the root CA of the manager at {address} does not match the join token:"
            " the token belongs to another cluster, or the connection is being intercepted"
        )
    return bytes(response.certificate)


def dial_to_join(address: str, root_pem: bytes) -> aio.Channel:
    """Open a channel without a client certificate, for a node that does not have one yet."""
    credentials = grpc.ssl_channel_credentials(root_pem)
    return aio.secure_channel(address, credentials, options=OPTIONS)


async def check_clock(address: str) -> bytes:
    """Return a manager's unverified certificate (PEM) after checking its validity period.

    Raises UnauthenticatedError if the local time is outside that period, or UnavailableError if the
    manager is unreachable.
    """
    certificate = await asyncio.to_thread(_fetch_manager_certificate, address)
    _check_validity(certificate, address, time.time())  # TLS uses the system clock
    return certificate


def fetch_identity(address: str) -> Identity | None:
    """Return a manager's unverified identity, or None if it is unreachable. This call blocks."""
    try:
        return parse_identity(parse_chain(_fetch_manager_certificate(address))[0])
    except SwarmError:
        return None


def _check_validity(pem: bytes, address: str, now: float) -> None:
    """Check the validity period, to raise a clearer error than the TLS library would."""
    certificate = parse_chain(pem)[0]
    problem = validity_error(f"the certificate of the manager at {address}", certificate, now)
    if not problem:
        return
    hint = ""
    if certificate.not_valid_after_utc.timestamp() <= now:
        hint = (
            ". If both clocks are correct, the manager was offline for too long and will get a new"
            " certificate once a majority of managers are running"
        )
    # The agent matches on "set the clock".
    raise UnauthenticatedError(f"{problem}: set the clock that is wrong{hint}")


def _fetch_manager_certificate(address: str) -> bytes:
    host, _, port = address.rpartition(":")
    try:
        with socket.create_connection(
            (host.strip("[]"), int(port)), CONNECT_TIMEOUT_SECONDS
        ) as sock:
            return fetch_server_certificate(sock)
    except (OSError, ValueError) as error:
        raise UnavailableError(f"cannot connect to a manager at {address}: {error}") from error
