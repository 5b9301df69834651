"""Check whether a proxy node serves a name, by fetching a challenge as the CA would.

A deployer controls the name's records and the server behind them. So the ports and the request are
fixed, the target of a redirect is never read, and no part of a response leaves this module.
"""

import asyncio
import ipaddress
import secrets
import socket
from functools import partial
from typing import Final

import h11

from swarmd import __version__
from swarmd.api.protos.proxy_pb2 import Domain
from swarmd.common import https
from swarmd.common.concurrency import run_in_daemon_thread, time_limit
from swarmd.rules.networking import proxy_settings

_MAX_ADDRESSES: Final = 16
_MAX_RESPONSE_BYTES: Final = 16 << 10
_TIMEOUT_SECONDS: Final = 3.0
_REDIRECTS: Final = (301, 302, 303, 307, 308)


async def check(name: str, thumbprint: str) -> Domain.Reach.ValueType:
    """Return how many of the name's addresses answer a challenge for this account."""
    addresses = await run_in_daemon_thread(partial(_resolve, name))
    answers = await asyncio.gather(
        *(_answers(address, name, thumbprint) for address in filter(_is_remote, addresses))
    )
    if not any(answers):
        return Domain.NO_ADDRESS
    return Domain.ALL_ADDRESSES if sum(answers) == len(addresses) else Domain.SOME_ADDRESSES


def _resolve(name: str) -> list[str]:
    try:  # The final dot excludes the host's search domains.
        found = socket.getaddrinfo(f"{name}.", None, type=socket.SOCK_STREAM)
    except OSError:
        return []
    return [str(entry[4][0]) for entry in found[:_MAX_ADDRESSES]]


def _is_remote(text: str) -> bool:
    """Return whether a CA on another host could use the address. A private CA uses private ones."""
    address = ipaddress.ip_address(text)
    address = getattr(address, "ipv4_mapped", None) or address
    return not (address.is_loopback or address.is_link_local or address.is_unspecified)


async def _answers(address: str, name: str, thumbprint: str) -> bool:
    token = secrets.token_urlsafe()
    try:
        async with time_limit(_TIMEOUT_SECONDS):
            status, body = await _fetch(address, name, token, is_secure=False)
            if status in _REDIRECTS:
                _, body = await _fetch(address, name, token, is_secure=True)
    except (OSError, h11.ProtocolError):
        return False
    return body.strip() == f"{token}.{thumbprint}".encode()


async def _fetch(address: str, name: str, token: str, *, is_secure: bool) -> tuple[int, bytes]:
    """Return the status and the start of the body. Like the CA, accept any certificate."""
    reader, writer = await asyncio.open_connection(
        address,
        proxy_settings.PORTS[is_secure],
        ssl=https.create_context(system_roots=False, verify=False) if is_secure else None,
        server_hostname=name if is_secure else None,
    )
    try:
        connection, status, body, room = h11.Connection(h11.CLIENT), 0, b"", _MAX_RESPONSE_BYTES
        headers = [("Host", name), ("User-Agent", f"swarmd/{__version__}"), ("Connection", "close")]
        path = f"/.well-known/acme-challenge/{token}"
        writer.write(connection.send(h11.Request(method="GET", target=path, headers=headers)))
        while True:
            event = connection.next_event()
            if event is h11.NEED_DATA and room:
                connection.receive_data(data := await reader.read(room))
                room -= len(data)
            elif isinstance(event, h11.Response | h11.InformationalResponse):
                status = event.status_code
            elif isinstance(event, h11.Data):
                body += event.data
            else:
                return status, body
    finally:
        writer.transport.abort()
