"""Open a TCP connection to a task, and to nothing else.

A task with its own network is contacted inside its network namespace. On the host's network,
the listener must belong to one of the task's processes. The kernel then confirms that no NAT rule
has redirected the connection, before any data is sent.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final

from swarmd.rules.lifecycle.health_checks import PACKET_MARK
from swarmd.system import libc
from swarmd.system.sandbox import namespaces
from workers.agent.executors.docker.processes import network_namespace
from workers.agent.executors.health import Processes
from workers.agent.tasks.probes import ownership
from workers.agent.tasks.probes.sockets import Address, SocketTable, TcpSocket, family_of

_LOOPBACK: Final = {"0.0.0.0": ("127.0.0.1",), "::": ("127.0.0.1", "::1")}  # noqa: S104
_ATTEMPTS_PER_LISTENER: Final = 20
_MAX_CACHED_TASKS: Final = 4096

_Enter = Callable[[], AbstractContextManager[object]]


class CheckError(Exception):
    """The task failed a check."""


class Connector:
    """Connects to tasks, and remembers which listeners they own."""

    def __init__(self) -> None:
        self._owned: dict[Processes, tuple[list[TcpSocket], frozenset[TcpSocket]]] = {}

    async def connect(self, task: Processes, port: int, cleanup: ExitStack) -> socket.socket:
        """Return a connected socket that `cleanup` closes. Raise CheckError or OSError."""
        if not task.pid:
            raise ProcessLookupError
        loop = asyncio.get_running_loop()
        enter: _Enter = partial(_inside, task) if _is_elsewhere(task) else contextlib.nullcontext
        try:
            with enter():
                table = cleanup.enter_context(closing(SocketTable()))
        except PermissionError as error:
            if not task.address:
                raise CheckError("only a root node can reach this container's network") from error
            client = cleanup.enter_context(new_socket(task.address))
            await loop.sock_connect(client, (task.address, port))
            return client
        if not (listeners := table.listeners(port)):
            raise CheckError(f"the program does not listen on port {port}")
        owned = listeners if task.has_own_network else await self._find_owned(task, listeners)
        with enter():
            client, server, listener = _bind(table, listeners, owned, port)
        cleanup.enter_context(client)
        await loop.sock_connect(client, server)
        peer = table.receiver(client.getsockname(), server)
        if peer is None or peer.is_listening or listener not in table.listeners(port):
            if code := client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code))
            raise CheckError(f"the connection to port {port} was closed or redirected")
        return client

    async def _find_owned(self, task: Processes, found: list[TcpSocket]) -> frozenset[TcpSocket]:
        known, owned = self._owned.pop(task, ([], frozenset()))
        if known != found or not owned:
            owned = await asyncio.to_thread(ownership.own_sockets, task, found)
            self._forget_oldest()
        self._owned[task] = found, owned
        return owned

    def _forget_oldest(self) -> None:
        """Forget the tasks that have exited. Each check moves a running one to the end."""
        while oldest := next(iter(self._owned), None):
            if len(self._owned) < _MAX_CACHED_TASKS and Path(f"/proc/{oldest.pid}").exists():
                return
            del self._owned[oldest]


def _is_elsewhere(task: Processes) -> bool:
    """Return whether the task is in another network namespace, as its engine can be."""
    if task.container_id and not task.has_own_network:
        with contextlib.suppress(OSError):
            return not Path(f"/proc/{task.pid}/ns/net").samefile("/proc/self/ns/net")
    return task.has_own_network


def _bind(
    table: SocketTable, listeners: list[TcpSocket], owned: Collection[TcpSocket], port: int
) -> tuple[socket.socket, Address, TcpSocket]:
    """Return a socket, an address, and the task's listener that would get their connection.

    If programs share the port with SO_REUSEPORT, the source port decides which of them gets it.
    """
    hosts = {host for entry in owned for host in _LOOPBACK.get(entry.address, (entry.address,))}
    for host in sorted(hosts) * (_ATTEMPTS_PER_LISTENER * len(listeners)):
        with ExitStack() as undo:
            client = undo.enter_context(new_socket(host))
            client.bind((host, 0))
            listener = table.receiver(client.getsockname(), (host, port))
            if listener is not None and listener in owned:
                undo.pop_all()
                return client, (host, port), listener
    raise CheckError(f"port {port} belongs to another program")


def new_socket(address: str) -> socket.socket:
    client = socket.socket(family_of(address), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    with contextlib.suppress(PermissionError):  # Only a root node has a routing mesh to bypass.
        client.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, PACKET_MARK)
    return client


@contextlib.contextmanager
def _inside(task: Processes) -> Iterator[None]:
    """Move this thread to a task's network namespace. The block must not await."""
    with namespaces.restoring_network(), network_namespace(task.pid, task.container_id) as other:
        libc.check(libc.LIBC.setns(other, namespaces.NETWORK))
        yield
