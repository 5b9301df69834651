"""The listening sockets that supervisord holds for services, and passes to their tasks.

A socket opens when the first task needs it. It stays open between tasks and while no agent runs,
until the agent closes it: only the agent knows whether another task will follow.
"""

import contextlib
import errno
import select
import socket
from collections.abc import Iterable
from typing import Final

from workers.agent.executors.supervisor.messages import HeldSocket, ProgramSettings
from workers.agent.executors.supervisor.plugin.runtime_directories import RuntimeDirectories
from workers.agent.executors.supervisor.plugin.socket_file import SocketFile

_BACKLOG: Final = 65535  # The kernel lowers it to net.core.somaxconn.
_FIXES: Final = {
    errno.EADDRINUSE: "stop the program that listens there, or choose another address. If that is"
    " this service's previous process, update once with --update-order stop-first",
    errno.EACCES: "choose an address that swarmd's user may bind",
    errno.EADDRNOTAVAIL: "choose an IP address of this server",
}


class _Listener:
    """One open socket."""

    def __init__(self, service: str, address: str) -> None:
        self.service = service
        self.users: set[str] = set()  # The tasks that have not ended.
        self.file: SocketFile | None = None
        host, _, port = address.rpartition(":")
        family = {"/": socket.AF_UNIX, "[": socket.AF_INET6}.get(address[0], socket.AF_INET)
        self.socket = socket.socket(family)
        try:
            if family == socket.AF_UNIX:
                self.file = SocketFile(self.socket, address)
            else:
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
                self.socket.bind((host.strip("[]"), int(port)))
            self.socket.listen(_BACKLOG)
        except OSError:
            self.close()
            raise

    def repair(self) -> bool:
        """Undo a program's `shutdown` or `unlink` if possible; return whether clients get here."""
        with contextlib.suppress(OSError):
            if not self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                self.socket.listen(_BACKLOG)
            if self.file:
                self.file.restore()
            poll = select.poll()
            poll.register(self.socket, select.POLLRDHUP)
            return not poll.poll(0)
        return False

    def close(self) -> None:
        if self.file:
            self.file.remove()
        self.socket.close()


class Listeners:
    """All held sockets, by address."""

    def __init__(self, runtime_directories: RuntimeDirectories) -> None:
        self._runtime_directories = runtime_directories
        self._open: dict[str, _Listener] = {}

    def held(self) -> list[HeldSocket]:
        return [HeldSocket(item.service, address) for address, item in self._open.items()]

    def acquire(self, settings: ProgramSettings) -> tuple[int, ...]:
        """Return the descriptors for a task that is about to start, or raise OSError."""
        # The task may bind an address that its predecessor received, or one that overlaps it.
        self.close_idle(
            HeldSocket(settings.group, address)
            for address in self._open.keys() - set(settings.sockets)
        )
        descriptors = []
        for address in settings.sockets:
            try:
                descriptors.append(self._acquire(address, settings).socket.fileno())
            except OSError as error:
                fix = f"; {_FIXES[error.errno]}" if error.errno in _FIXES else ""
                raise OSError(f"socket {address}: {error.strerror or error}{fix}") from error
        return tuple(descriptors)

    def repair(self, settings: ProgramSettings) -> None:
        """Repair a task's sockets after its exit. If that fails, the next task gets new ones."""
        for address in settings.sockets:
            if listener := self._open.get(address):
                listener.repair()

    def release(self, settings: ProgramSettings) -> None:
        """Record that a task has ended. Its sockets stay open."""
        self.repair(settings)
        for address in settings.sockets:
            if listener := self._open.get(address):
                listener.users.discard(settings.id)

    def close_idle(self, sockets: Iterable[HeldSocket]) -> None:
        """Close those of the sockets that no task uses."""
        for service, address in sockets:
            listener = self._open.get(address)
            if listener and listener.service == service and not listener.users:
                self._close(address)

    def close(self) -> None:
        for address in list(self._open):
            self._close(address)

    def _acquire(self, address: str, settings: ProgramSettings) -> _Listener:
        listener = self._open.get(address)
        if listener and listener.service != settings.group:
            raise OSError(f"service {listener.service} has it; choose another address")
        if listener and not listener.repair():
            self._close(address)
        if address not in self._open:
            self._open[address] = _Listener(settings.group, address)
        listener = self._open[address]
        if listener.file:
            self._runtime_directories.keep(address, listener.file.path)
            listener.file.set_access(*settings.socket_access)
        if not listener.users:  # All copies share this flag, and a running task relies on it.
            listener.socket.setblocking(True)
        listener.users.add(settings.id)
        return listener

    def _close(self, address: str) -> None:
        self._open.pop(address).close()
        self._runtime_directories.release(address)
