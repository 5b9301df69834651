"""Forward a local port to a remote manager's dashboard."""

import contextlib
import os
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from swarmd.ctl.remote.dial_stdio import DASHBOARD
from swarmd.ctl.remote.hosts import Host
from swarmd.ctl.remote.relay import Relay

_LOOPBACK: Final = "127.0.0.1"
_UID_COLUMN: Final = 7


@contextlib.contextmanager
def forward(host: Host, link: str) -> Iterator[str]:
    """Yield a local link that works like the manager's, or raise UnavailableError."""
    listener = socket.create_server((_LOOPBACK, 0))
    address = f"{_LOOPBACK}:{listener.getsockname()[1]}"
    with Relay([host], DASHBOARD).listen_on(listener, _is_own_connection) as relay:
        relay.ready.result()
        yield urlsplit(link)._replace(netloc=address).geturl()


def _is_own_connection(connection: socket.socket) -> bool:
    """Return whether the peer belongs to this user or to root.

    Only Linux reveals this. On other systems, the link's key protects the dashboard.
    """
    if sys.platform != "linux":
        return True
    try:
        loopback = f"{int.from_bytes(socket.inet_aton(_LOOPBACK), sys.byteorder):08X}"
        ports = (connection.getpeername()[1], connection.getsockname()[1])
        tables = [table.read_text() for table in Path("/proc/net").glob("tcp*")]
    except OSError:
        return False
    peer, own = (f"{loopback}:{port:04X}" for port in ports)
    return any(
        row[1].endswith(peer)
        and row[2].endswith(own)
        and row[3] == "01"  # established; a closed socket is listed as root's
        and int(row[_UID_COLUMN]) in (0, os.getuid())
        for table in tables
        for row in map(str.split, table.splitlines()[1:])
    )
