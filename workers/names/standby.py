"""A DNS server that answers while swarmd is stopped: python -m workers.names.standby.

Tasks keep running without swarmd, and need DNS. A server that stops therefore passes its sockets to
a detached standby process, and the next server takes them back. The sockets stay open throughout,
so queries that arrive during a handover are queued instead of lost.

The standby writes no files and changes no firewall rules. It exits after the handover, when the
last task that uses DNS is removed, or within five minutes after that task has exited.
"""

import asyncio
import contextlib
import itertools
import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Final

from swarmd.common.clock import SystemClock
from swarmd.common.concurrency import wait_event
from swarmd.launcher import python_command
from swarmd.state.dns_clients import DnsClients
from swarmd.state.state_dir import StateDir, short_socket_path
from workers.names.server import Server, Sockets
from workers.names.setup import create_resolver, load_snapshot
from workers.names.shared_address import SharedAddress

_PROCESS_CHECK_SECONDS: Final = 300
_HANDOVER_SECONDS: Final = 5.0
_SOCKET_NAME: Final = "dns-standby.sock"


def start(state_dir: StateDir, sockets: Sockets) -> None:
    """Start a standby on the sockets, if any task uses DNS. Raises OSError."""
    if not DnsClients(state_dir).any_registered():
        return
    with socket.socket(socket.AF_UNIX) as listener, _socket_path(state_dir) as path:
        Path(path).unlink(missing_ok=True)
        listener.bind(path)
        listener.listen()
        descriptors = [item.fileno() for item in (listener, *sockets)]
        subprocess.Popen(  # noqa: S603 - a fixed command line
            python_command(__name__, str(state_dir.root), *map(str, descriptors)),
            pass_fds=descriptors,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )


def take_over(state_dir: StateDir) -> Sockets | None:
    """Return the sockets of a running standby, which then exits. Blocks."""
    try:
        with socket.socket(socket.AF_UNIX) as connection, _socket_path(state_dir) as path:
            connection.settimeout(_HANDOVER_SECONDS)
            connection.connect(path)
            udp, tcp = socket.recv_fds(connection, 1, 2)[1]
    except (OSError, ValueError):
        return None
    for descriptor in (udp, tcp):
        os.set_inheritable(descriptor, False)
    return socket.socket(fileno=udp), socket.socket(fileno=tcp)


def _socket_path(state_dir: StateDir) -> contextlib.AbstractContextManager[str]:
    return short_socket_path(state_dir.dns_clients.with_name(_SOCKET_NAME))


async def _serve(state_dir: StateDir, listener: socket.socket, sockets: Sockets) -> None:
    clock, clients = SystemClock(), DnsClients(state_dir)
    has_successor = asyncio.Event()
    asyncio.get_running_loop().add_reader(listener, has_successor.set)
    resolver = create_resolver(load_snapshot(state_dir), clients, clock)
    async with Server(resolver, shared_address=SharedAddress(state_dir), sockets=sockets):
        for seconds in itertools.count(1):
            await wait_event(has_successor, clock, 1)
            if has_successor.is_set():
                with listener.accept()[0] as connection:
                    socket.send_fds(connection, [b"\0"], [item.fileno() for item in sockets])
                return
            if not clients.any_registered():
                return
            is_due = seconds % _PROCESS_CHECK_SECONDS == 0
            if is_due and not await asyncio.to_thread(clients.any_running):
                return


if __name__ == "__main__":
    _listener, _udp, _tcp = (socket.socket(fileno=int(text)) for text in sys.argv[2:])
    asyncio.run(_serve(StateDir(Path(sys.argv[1])), _listener, (_udp, _tcp)))
