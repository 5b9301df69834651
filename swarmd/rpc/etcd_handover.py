"""Hand etcd peer connections from the manager's remote port to the etcd subprocess.

An etcd peer sends a preface before its TLS handshake. The manager passes the file descriptor to the
etcd subprocess, which authenticates the peer. The connection therefore survives a restart of the
manager process.
"""

import os
import socket
from pathlib import Path
from typing import Final

PREFACE: Final = b"swarmd-etcd\n"  # cannot be the start of a TLS record or an HTTP request
ACCEPTED: Final = b"+"  # sent by the etcd subprocess when it is ready for the handshake
_IDLE_TIMEOUT_SECONDS: Final = 9
HANDOVER_SOCKET: Final = "door"  # file name in the etcd subprocess's directory


def enable_keepalive(connection: socket.socket) -> None:
    """Make the kernel close the connection if the peer stops responding.

    etcd sets no timeout on a Unix socket. With the kernel's default, it would wait 15 minutes for a
    member whose address has changed.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        (socket.TCP_KEEPIDLE, _IDLE_TIMEOUT_SECONDS // 3),
        (socket.TCP_KEEPINTVL, _IDLE_TIMEOUT_SECONDS // 3),
        (socket.TCP_USER_TIMEOUT, _IDLE_TIMEOUT_SECONDS * 1000),
    ):
        connection.setsockopt(socket.IPPROTO_TCP, option, value)


def send_connection(connection: int, socket_path: Path) -> None:
    """Send a file descriptor to the handover socket, or raise OSError if that is unavailable."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.connect(str(socket_path))
        socket.send_fds(sender, [b"c"], [connection])


def bind_handover_socket(directory: Path) -> socket.socket:
    """Bind the handover socket, accessible only to its owner. Raises OSError."""
    path = directory / HANDOVER_SOCKET
    path.unlink(missing_ok=True)
    receiver = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        os.fchmod(receiver.fileno(), 0o600)  # bind creates the file with this mode
        receiver.bind(str(path))
        receiver.setblocking(False)
    except BaseException:
        receiver.close()
        raise
    return receiver


def receive_connections(receiver: socket.socket) -> list[socket.socket]:
    """Return all connections that are queued on the handover socket."""
    connections: list[socket.socket] = []
    while True:
        try:
            _, descriptors, _, _ = socket.recv_fds(receiver, 1, 1)
        except BlockingIOError:
            return connections
        connections += [socket.socket(fileno=descriptor) for descriptor in descriptors]
