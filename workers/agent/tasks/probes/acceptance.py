"""Connect to an address that several tasks share, and find out which of them has accepted.

The kernel gives each connection to any process that waits on the socket. Nothing is sent until the
server's end of the connection has appeared among the open files of the right task.
"""

import asyncio
import contextlib
import enum
import os
import select
import socket
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import Final

from swarmd.rules.networking.sockets import Address, UnixAddress
from swarmd.system.files import trusted_paths
from workers.agent.executors.health import Processes
from workers.agent.tasks.probes import ownership
from workers.agent.tasks.probes.connections import new_socket
from workers.agent.tasks.probes.sockets import SocketTable

_LOOPBACK: Final = {"0.0.0.0": "127.0.0.1", "::": "127.0.0.1"}  # noqa: S104 - not bound here
_MAX_HELD: Final = 32
_HOLD_SECONDS: Final = 0.05
_MIN_POLL_SECONDS: Final = 0.001
_MAX_POLL_SECONDS: Final = 0.05
_MAX_PAUSE_SECONDS: Final = 1.0


class Acceptor(enum.Enum):
    """Who has accepted a connection."""

    TASK = enum.auto()
    OTHER = enum.auto()
    UNKNOWN = enum.auto()
    """The server closed it at once, or this node may not inspect the task."""


async def connect_once(
    task: Processes, address: Address, on_slow: Callable[[], None] = lambda: None
) -> tuple[socket.socket, Acceptor]:
    """Return a connection once a process has accepted it, or raise OSError."""
    with ExitStack() as undo, closing(SocketTable()) as table:
        client = undo.enter_context(await _connect(address))
        delay = _MIN_POLL_SECONDS
        while not _is_closed(client) and not (inode := table.accepted_inode(client)):
            if delay >= _HOLD_SECONDS:
                on_slow()
            await asyncio.sleep(delay)
            delay = min(2 * delay, _MAX_POLL_SECONDS)
        acceptor = Acceptor.UNKNOWN
        with contextlib.suppress(PermissionError):
            if not _is_closed(client):
                if await asyncio.to_thread(ownership.has_socket, task, inode):
                    acceptor = Acceptor.TASK
                elif not _is_closed(client):
                    acceptor = Acceptor.OTHER
        undo.pop_all()
    return client, acceptor


async def connect_to_task(
    task: Processes, address: Address, *, trusts_unknown: Callable[[], bool]
) -> socket.socket:
    """Connect until the task itself accepts, which may take forever. Raise OSError."""
    loop, pause = asyncio.get_running_loop(), _HOLD_SECONDS
    while True:
        # The kernel can prefer the same worker each time, unless a connection keeps it busy.
        with ExitStack() as held:
            deadline = loop.time() + _HOLD_SECONDS
            for _ in range(_MAX_HELD):
                client, acceptor = await connect_once(task, address, on_slow=held.close)
                if acceptor is Acceptor.TASK or (acceptor is Acceptor.UNKNOWN and trusts_unknown()):
                    return client
                held.callback(hang_up, client)
                if loop.time() >= deadline:
                    break
        await asyncio.sleep(pause)
        pause = min(2 * pause, _MAX_PAUSE_SECONDS)


def hang_up(client: socket.socket) -> None:
    """End an unused connection, and give a server that still responds time to do so."""
    with contextlib.suppress(OSError):
        client.shutdown(socket.SHUT_WR)
    asyncio.get_running_loop().call_later(_MAX_PAUSE_SECONDS, client.close)


async def _connect(address: Address) -> socket.socket:
    with ExitStack() as undo:
        if isinstance(address, UnixAddress):
            client = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            await asyncio.to_thread(_connect_to_path, undo.enter_context(client), address.path)
        else:
            host = _LOOPBACK.get(address.host, address.host)
            client = undo.enter_context(new_socket(host))
            await asyncio.get_running_loop().sock_connect(client, (host, address.port))
        undo.pop_all()
    return client


def _connect_to_path(client: socket.socket, path: str) -> None:
    with ExitStack() as stack:
        directory, name = trusted_paths.open_parent(path, create=False)
        stack.callback(os.close, directory)
        file = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)
        stack.callback(os.close, file)
        client.connect(f"/proc/self/fd/{file}")


def _is_closed(client: socket.socket) -> bool:
    poll = select.poll()
    poll.register(client, select.POLLRDHUP)
    return bool(poll.poll(0))
