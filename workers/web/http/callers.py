"""Who is at the other end of a connection, in a word for the log and the journal."""

import asyncio
import pwd
import socket
import struct
from dataclasses import dataclass
from typing import Final

_PEER: Final = struct.Struct("3i")  # of SO_PEERCRED: process, user and group


@dataclass(frozen=True, slots=True)
class Caller:
    """`name` is for logs. `client` selects the budget, and is empty if the peer is anonymous."""

    name: str = "unknown"
    client: str = ""


def identify_caller(transport: asyncio.BaseTransport) -> Caller:
    """Identify the peer by its certificate or its Unix credentials."""
    if certificate := transport.get_extra_info("peercert"):
        subject = {name: text for part in certificate["subject"] for name, text in part}
        serial = certificate["serialNumber"]
        return Caller(f"certificate {subject.get('commonName', serial)}", serial)
    plain = transport.get_extra_info("socket")
    if plain is None or plain.family != socket.AF_UNIX:
        return Caller()
    pid, uid, _ = _PEER.unpack(plain.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))
    # Budgets are per process, because most Docker clients run as root.
    return Caller(f"user {user_name(uid)}", f"process {pid}")


def user_name(uid: int) -> str:
    """Its name, or the number where this host has no such user any more."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
