"""The manager's gRPC server, which listens on a remote TLS port and on Unix sockets.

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
from swarmd.rpc.acceptor import Acceptor, ListenerKind
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.budgets import Accounts
from swarmd.rpc.calls import Calls
from swarmd.rpc.forward import Leader
from swarmd.rpc.handlers import Handlers, Policy
from swarmd.rpc.open_calls import OpenCalls
from swarmd.rpc.sockets import bind_control, bind_remote_api, bind_users, get_port, remove_control
from swarmd.security.certificates import NodeCertificates


class Server:
    """A server created by `make_server`. `run` closes its listeners on exit."""

    def __init__(self, acceptor: Acceptor, open_calls: OpenCalls) -> None:
        self.open_calls = open_calls
        self._acceptor = acceptor
        self._listeners: list[tuple[socket.socket, ListenerKind, Path | None]] = []

    def listen_control(self, path: Path, group: str = "") -> None:
        """Bind the control socket and give `group` access to it. Raises CannotBootError."""
        self._listeners.append((bind_control(path, group), ListenerKind.CONTROL, path))

    def listen_users(self, path: Path) -> None:
        """Bind the user socket, where roles limit the clients. Raises CannotBootError."""
        self._listeners.append((bind_users(path), ListenerKind.USERS, path))

    def listen_remote(self, address: str) -> int:
        """Bind the remote port and return its number. Raises CannotBootError."""
        listener = bind_remote_api(address)
        self.accept_from(listener)
        return get_port(listener)

    def accept_from(self, listener: socket.socket) -> None:
        """Serve a remote port that `bind_remote_api` opened."""
        self._listeners.append((listener, ListenerKind.REMOTE, None))

    def set_certificates(self, certificates: NodeCertificates) -> None:
        """Use these certificates and their root CA for new connections."""
        self._acceptor.set_certificates(certificates)

    async def run(self, grace_seconds: float = 0.5) -> None:
        """Serve until cancelled, then give running calls `grace_seconds` to finish."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._acceptor.sweep())
                for listener, kind, _ in self._listeners:
                    group.create_task(self._acceptor.run(listener, kind))
        finally:
            await self.close(grace_seconds)

    async def close(self, grace_seconds: float = 0.0) -> None:
        """Close listeners and connections. Call this directly only if `run` was never called."""
        for listener, _, path in self._listeners:
            if path is None:
                listener.close()
            else:
                await asyncio.to_thread(remove_control, path, listener)
        self._listeners.clear()
        await self._acceptor.close(grace_seconds)


def make_server(
    servicers: Iterable[object],
    authorizer: Authorizer,
    *,
    certificates: NodeCertificates,
    clock: Clock,
    rng: Random,
    unavailable_error: Callable[[], SwarmError] | None = None,
    leader: Leader | None = None,
    policy: Policy | None = None,
    handover_socket: Path | None = None,
) -> Server:
    """Create a server for the servicers.

    If methods without a servicer are only temporarily unavailable, `unavailable_error` builds their
    error. Connections from etcd peers are passed to `handover_socket`.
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
        policy=policy,
    )
    acceptor = Acceptor(
        Calls(handlers.dispatch),
        accounts,
        certificates=certificates,
        handover_socket=handover_socket,
        clock=clock,
        rng=rng,
    )
    return Server(acceptor, open_calls)
