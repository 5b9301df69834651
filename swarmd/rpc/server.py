"""The manager's server: every service, behind a remote TLS port and the control socket.

server = make_server([ControlServer(store), …], authorizer, certificates=…, …)
server.listen_control(Path("/var/run/swarmd.sock"))
port = server.listen_remote("0.0.0.0:4242")
await server.run()  # until cancelled
"""

import asyncio
import socket
from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random

from swarmd.clock import Clock
from swarmd.errors import SwarmError
from swarmd.rpc.acceptor import Acceptor
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.budgets import Accounts
from swarmd.rpc.calls import Calls
from swarmd.rpc.forward import Leader
from swarmd.rpc.handlers import Handlers
from swarmd.rpc.open_calls import OpenCalls
from swarmd.rpc.sockets import bind_control, bind_remote, get_port, remove_control
from swarmd.security.certificates import NodeCertificates
from swarmd.security.tls import local_context, remote_context


class Server:
    """Made by `make_server`; `run` owns what it holds and gives it back."""

    def __init__(self, ports: Acceptor, open_calls: OpenCalls) -> None:
        self.open_calls = open_calls
        self._ports = ports
        self._listeners: list[tuple[socket.socket, Path | None]] = []

    def listen_control(self, path: Path, group: str = "") -> None:
        """Bind the control socket, for its owner and that group; raises CannotBootError."""
        self._listeners.append((bind_control(path, group), path))

    def listen_remote(self, address: str) -> int:
        """Bind the remote port, and give its number; raises CannotBootError."""
        listener = bind_remote(address)
        self.accept_from(listener)
        return get_port(listener)

    def accept_from(self, listener: socket.socket) -> None:
        """Serve a remote port that `bind_remote` opened."""
        self._listeners.append((listener, None))

    def set_certificates(self, certificates: NodeCertificates) -> None:
        """Show these to clients that come from now on, and trust their root."""
        self._ports.remote_tls = remote_context(certificates)
        self._ports.local_tls = local_context(certificates)

    async def run(self, grace_seconds: float = 0.5) -> None:
        """Serve until cancelled; then calls under way have their grace period to end."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._ports.sweep())
                for listener, path in self._listeners:
                    group.create_task(self._ports.run(listener, local=path is not None))
        finally:
            await self.close(grace_seconds)

    async def close(self, grace_seconds: float = 0.0) -> None:
        """Give back what is held; `run` does so itself, a server that never ran is closed here."""
        for listener, path in self._listeners:
            if path is None:
                listener.close()
            else:
                await asyncio.to_thread(remove_control, path, listener)
        self._listeners.clear()
        await self._ports.close(grace_seconds)


def make_server(
    servicers: Iterable[object],
    authorizer: Authorizer,
    *,
    certificates: NodeCertificates,
    clock: Clock,
    rng: Random,
    unavailable_error: Callable[[], SwarmError] | None = None,
    leader: Leader | None = None,
    handover_socket: Path | None = None,
) -> Server:
    """A server of these servicers.

    `closed` makes the error of all other calls, where they are not served for a while only.
    Connections of other managers' etcd are handed over at `door`.
    """
    open_calls = OpenCalls()
    accounts = Accounts(authorizer.current_role)
    handlers = Handlers(
        servicers,
        authorizer,
        open_calls,
        clock,
        accounts=accounts,
        unavailable_error=unavailable_error,
        leader=leader,
    )
    ports = Acceptor(
        Calls(handlers.dispatch),
        accounts,
        remote_tls=remote_context(certificates),
        local_tls=local_context(certificates),
        handover_socket=handover_socket,
        clock=clock,
        rng=rng,
    )
    return Server(ports, open_calls)
