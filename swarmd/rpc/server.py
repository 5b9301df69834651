"""The manager's gRPC server, which listens on a remote TLS port and on Unix sockets.

server = make_server([ControlServer(store), …], authorizer, certificates=…, …)
server.listen_control(Path("/var/run/swarmd.sock"))
port = server.listen_remote("0.0.0.0:4242")
await server.run()  # until cancelled
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from random import Random

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import CannotBootError, SwarmError
from swarmd.rpc.acceptor import Acceptor, ListenerKind
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.budgets import Accounts
from swarmd.rpc.calls import Calls
from swarmd.rpc.forward import Leader
from swarmd.rpc.handlers import Handlers, Policy
from swarmd.rpc.open_calls import OpenCalls
from swarmd.rpc.socket_files import restore_mode, wait_deleted
from swarmd.rpc.sockets import bind_control, bind_remote_api, bind_users, get_port, remove_control
from swarmd.security.certificates import NodeCertificates

log = get_logger(__name__)


class Server:
    """A server created by `make_server`. `run` closes its listeners on exit."""

    def __init__(self, acceptor: Acceptor, open_calls: OpenCalls) -> None:
        self.open_calls = open_calls
        self._acceptor = acceptor
        self._listeners: list[tuple[socket.socket, ListenerKind, Path | None]] = []
        self._added: asyncio.Queue[tuple[socket.socket, ListenerKind]] = asyncio.Queue()
        self._accepting: dict[socket.socket, asyncio.Task[None]] = {}
        self._binders: dict[Path, Callable[[], None]] = {}
        self._users_path: Path | None = None

    def listen_control(self, path: Path, group: str = "") -> None:
        """Bind the control socket and give `group` access to it. Raises CannotBootError."""
        self._add(bind_control(path, group), ListenerKind.CONTROL, path)
        self._binders[path] = partial(self.listen_control, path, group)

    def listen_users(self, path: Path) -> None:
        """Bind the user socket, where roles limit the clients. Raises CannotBootError."""
        self._add(bind_users(path), ListenerKind.USERS, path)
        self._binders[path] = partial(self.listen_users, path)
        self._users_path = path

    async def restore_sockets(self, clock: Clock) -> None:
        """Bind each Unix socket again whenever its file is deleted, until cancelled."""
        modes: dict[Path, int | None] = {}
        while True:
            for path, mode in (await wait_deleted(self._binders, clock)).items():
                modes.setdefault(path, mode if path == self._users_path else None)
                with contextlib.suppress(CannotBootError):  # `swarmd status` reports it
                    self._binders[path]()
                    restore_mode(path, modes.pop(path))
                    log.warning("created a deleted socket again", extra=fields(path=path))

    def _add(self, listener: socket.socket, kind: ListenerKind, path: Path | None) -> None:
        self._listeners.append((listener, kind, path))
        self._added.put_nowait((listener, kind))

    def listen_remote(self, address: str) -> int:
        """Bind the remote port and return its number. Raises CannotBootError."""
        listener = bind_remote_api(address)
        self.accept_from(listener)
        return get_port(listener)

    def accept_from(self, listener: socket.socket) -> None:
        """Serve a remote port that `bind_remote_api` opened."""
        self._add(listener, ListenerKind.REMOTE, None)

    async def stop_accepting(self, listener: socket.socket) -> None:
        """Close a listener of the running server. Its connections stay open."""
        task = self._accepting.pop(listener)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        listener.close()

    def set_certificates(self, certificates: NodeCertificates) -> None:
        """Use these certificates and their root CA for new connections."""
        self._acceptor.set_certificates(certificates)

    async def run(self, grace_seconds: float = 0.5) -> None:
        """Serve until cancelled, then give running calls `grace_seconds` to finish."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._acceptor.sweep())
                while True:
                    listener, kind = await self._added.get()
                    task = group.create_task(self._acceptor.run(listener, kind))
                    self._accepting[listener] = task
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
