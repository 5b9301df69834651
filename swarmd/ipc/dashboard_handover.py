"""Keep the dashboard's listening sockets and sessions while `swarmd restart` runs.

If a port closed, another local user could bind it and receive the tokens of open pages. Sessions
therefore only travel together with their socket, and are never stored. The command holds both: each
web process exchanges them with it, when it starts and when it stops.
"""

import contextlib
import os
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarmd.state.state_dir import StateDir, short_socket_path

_SOCKET_NAME: Final = "dashboard-v1.sock"
_EXCHANGE_SECONDS: Final = 2.0  # below the web process's grace period
_MAX_LISTENERS: Final = 2


class Handover(NamedTuple):
    """Listening sockets, and their sessions in the web process's own format."""

    listeners: Sequence[socket.socket] = ()
    sessions: bytes = b""

    def close(self) -> None:
        for listener in self.listeners:
            listener.close()


def exchange(state_dir: StateDir, own: Handover) -> Handover | None:
    """Give `own` to a running restart, and return what it held. Return None if there is none."""
    with (
        contextlib.suppress(OSError),
        socket.socket(socket.AF_UNIX) as connection,
        _socket_path(state_dir) as path,
    ):
        connection.settimeout(_EXCHANGE_SECONDS)
        connection.connect(path)
        _send(connection, own)
        return _receive(connection)
    return None


@contextlib.contextmanager
def holding(state_dir: StateDir, start_web_process: Callable[[StateDir], None]) -> Iterator[None]:
    """Hold the dashboard during the block. If no web process has claimed it, start one."""
    with contextlib.ExitStack() as stack:
        holder = _Holder(stack.enter_context(socket.socket(socket.AF_UNIX)))
        with contextlib.suppress(OSError):  # A restart must also work on a read-only disk.
            path = Path(stack.enter_context(_socket_path(state_dir)))
            path.unlink(missing_ok=True)  # Not flushed: each restart deletes a leftover.
            holder.listen(path)
            stack.callback(holder.close, path)
        try:
            yield
        finally:
            if holder.held.listeners:
                start_web_process(state_dir)


class _Holder:
    """The command's side of the exchanges."""

    def __init__(self, listener: socket.socket) -> None:
        self.held = Handover()
        self._listener = listener
        self._thread = threading.Thread(target=self._serve, daemon=True)

    def listen(self, path: Path) -> None:
        self._listener.bind(str(path))
        self._listener.listen()
        self._thread.start()

    def close(self, path: Path) -> None:
        with contextlib.suppress(OSError):
            path.unlink()
        self._listener.shutdown(socket.SHUT_RDWR)  # interrupts `accept`
        self._thread.join()
        self.held.close()

    def _serve(self) -> None:
        """After a failed exchange, hold nothing: its web process may have revoked the sessions."""
        with contextlib.suppress(OSError):
            while True:
                with self._listener.accept()[0] as connection:
                    connection.settimeout(_EXCHANGE_SECONDS)
                    with contextlib.closing(self.held) as previous:
                        self.held = _receive(connection)
                        _send(connection, previous)
        self.held.close()
        self.held = Handover()


def _send(connection: socket.socket, handover: Handover) -> None:
    socket.send_fds(connection, [b"\0"], [listener.fileno() for listener in handover.listeners])
    if handover.sessions:
        connection.sendall(handover.sessions)
    connection.shutdown(socket.SHUT_WR)


def _receive(connection: socket.socket) -> Handover:
    marker, descriptors, _, _ = socket.recv_fds(connection, 1, _MAX_LISTENERS)
    if not marker:
        raise ConnectionResetError
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    listeners = [socket.socket(fileno=descriptor) for descriptor in descriptors]
    with connection.makefile("rb") as stream:
        return Handover(listeners, stream.read())


def _socket_path(state_dir: StateDir) -> contextlib.AbstractContextManager[str]:
    return short_socket_path(state_dir.node_report.with_name(_SOCKET_NAME))
