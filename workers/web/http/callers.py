"""Identify the client of a connection, for logging and resource limits."""

import asyncio
import pwd
import socket
import struct
from dataclasses import dataclass
from typing import Final

_PEER_CREDENTIALS: Final = struct.Struct("3i")  # SO_PEERCRED: PID, UID and GID


@dataclass(frozen=True, slots=True)
class Caller:
    """A peer. `name` is for logs; `client` is empty if it is anonymous."""

    name: str = "unknown"
    client: str = ""
    uid: int | None = None
    """The user whose roles apply. It is set only on a user socket."""

    @property
    def budget(self) -> str:
        """The owner of the budget. A user with a role cannot get more by starting processes."""
        return self.client if self.uid is None else f"UID {self.uid}"


def identify_caller(transport: asyncio.BaseTransport, *, is_user_socket: bool) -> Caller:
    """Identify the peer by its certificate or its Unix credentials."""
    if certificate := transport.get_extra_info("peercert"):
        subject = {name: text for part in certificate["subject"] for name, text in part}
        serial = certificate["serialNumber"]
        return Caller(f"certificate {subject.get('commonName', serial)}", serial)
    raw_socket = transport.get_extra_info("socket")
    if raw_socket is None or raw_socket.family != socket.AF_UNIX:
        return Caller()
    pid, uid, _ = _PEER_CREDENTIALS.unpack(
        raw_socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
    )
    # The budgets of admins are per process, because most Docker clients run as root.
    return Caller(f"user {user_name(uid)}", f"process {pid}", uid if is_user_socket else None)


def user_name(uid: int) -> str:
    """Return the name of a user, or the numeric ID if the user does not exist."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
