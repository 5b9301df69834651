"""How another manager's etcd comes in by the remote port: past this process, to the etcd worker.

It says a preface, before any TLS; the connection is handed over whole, and what is proved of its
far end is proved there. So it does not end with the process that took it.
"""

import os
import socket
from pathlib import Path
from typing import Final

PREFACE: Final = b"swarmd-etcd\n"  # no TLS record begins so, and no HTTP request
ACCEPTED: Final = b"+"  # the etcd worker has it: TLS may begin
_SILENT_SECONDS: Final = 9
HANDOVER_SOCKET: Final = "door"  # the etcd worker's socket, in its directory


def enable_keepalive(connection: socket.socket) -> None:
    """Have the kernel close it once the other side has been silent for `seconds`.

    etcd sets no limit of its own on a unix socket, and the kernel's is a quarter of an hour: that
    long it would wait for a member whose address is another one by now.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        (socket.TCP_KEEPIDLE, _SILENT_SECONDS // 3),
        (socket.TCP_KEEPINTVL, _SILENT_SECONDS // 3),
        (socket.TCP_USER_TIMEOUT, _SILENT_SECONDS * 1000),
    ):
        connection.setsockopt(socket.IPPROTO_TCP, option, value)


def send_connection(connection: int, door: Path) -> None:
    """Pass the descriptor on; raises OSError where nobody takes it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as way:
        way.setblocking(False)
        way.connect(str(door))
        socket.send_fds(way, [b"c"], [connection])


def bind_handover_socket(directory: Path) -> socket.socket:
    """The socket where connections arrive, ours alone; raises OSError."""
    path = directory / HANDOVER_SOCKET
    path.unlink(missing_ok=True)
    door = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        os.fchmod(door.fileno(), 0o600)  # bind creates the file with this mode
        door.bind(str(path))
        door.setblocking(False)
    except BaseException:
        door.close()
        raise
    return door


def receive_connections(door: socket.socket) -> list[socket.socket]:
    """The connections that wait in it."""
    taken: list[socket.socket] = []
    while True:
        try:
            _, descriptors, _, _ = socket.recv_fds(door, 1, 1)
        except BlockingIOError:
            return taken
        taken += [socket.socket(fileno=descriptor) for descriptor in descriptors]
