"""Bind the manager's TCP ports. One that is unavailable must not keep the programs down."""

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.settings_pb2 import OpenRemotePortRequest, OpenRemotePortResponse
from swarmd.api.protos.settings_pb2_grpc import RemotePortServicer
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig, OnDemandConfig
from swarmd.errors import CannotBootError, FailedPreconditionError, NeedsRepairError
from swarmd.ipc.messages import Status, Up
from swarmd.rpc import sockets
from swarmd.rpc.server import Server
from swarmd.rpc.socket_files import RETRY_SECONDS
from swarmd.state.state_dir import StateDir, update_file
from swarmd.store import Select, Store
from swarmd.store.watch import WatchOverflowError
from workers.manager.membership.addresses import listens_everywhere

log = get_logger(__name__)
_LOOPBACK: Final = "127.0.0.1"
_Open = Callable[[], Awaitable[None]]


class Ports(RemotePortServicer):
    """The remote port, and a component that retries the ports that could not be bound.

    A new cluster has nothing to keep running, so there an unavailable port is an error.
    """

    _server: Server

    def __init__(self, config: NodeConfig, store: Store, report: Callable[[Up], None]) -> None:
        """Bind the remote port, or on a single server a substitute for the local agent."""
        self._config = config
        self._store = store
        self._clock = store.clock
        self._report = report
        self._failed: dict[_Open, str] = {}
        self._is_alone = self._is_single()
        self._is_new = self._is_alone and not store.view().services.find()
        self._is_substitute = False
        self._binding = asyncio.Lock()
        self._address = (
            sockets.remote_api_address(config) if self._is_alone else config.listen_remote_api
        )
        self._remote: socket.socket | None = None
        try:
            self._listener = self._remote = sockets.bind_remote_api(self._address)
            self.remote_port = sockets.get_port(self._listener)
        except CannotBootError as error:
            if not self._may_retry(error):
                raise
            if not self._is_alone:  # An unreachable leader would replace every other node's tasks.
                raise NeedsRepairError(str(error)) from error
            self._listener, self._is_substitute = sockets.bind_remote(f"{_LOOPBACK}:0"), True
            self.remote_port = int(sockets.split_host_port(config.listen_remote_api)[1])

    async def serve_remote(self, server: Server) -> None:
        async def listen() -> None:
            async with self._binding:
                await self._listen(self._address)

        self._server = server
        server.accept_from(self._listener)
        if self._is_substitute:
            await self.open(listen)

    async def _listen(self, address: str) -> None:
        if self._remote is None:
            self._remote = await asyncio.to_thread(sockets.bind_remote_api, address)
            self._server.accept_from(self._remote)
            self._address = address

    async def OpenRemotePort(
        self, request: OpenRemotePortRequest, context: Any
    ) -> OpenRemotePortResponse:
        before = self._address
        await asyncio.shield(self._open_remote())  # A cancelled call must leave a listener.
        return OpenRemotePortResponse(address="" if self._address == before else self._address)

    async def _open_remote(self) -> None:
        """Move a port that opens on demand off loopback, also for later starts."""
        if not isinstance(self._config, OnDemandConfig):
            return
        address = self._config.listen_remote_api
        marker = StateDir(self._config.state_dir).remote_port_opened
        async with self._binding:
            if self._address != address:
                if listener := self._remote:  # The kernel refuses overlapping listeners.
                    await self._server.stop_accepting(listener)
                    self._remote = None
                try:
                    await self._listen(address)
                except CannotBootError as error:
                    if listener:
                        await self._listen(self._address)
                    raise FailedPreconditionError(
                        f"{error}: free the port, or restart swarmd with --listen-remote-api"
                    ) from error
                log.info("opened the remote port", extra=fields(address=address))
            try:
                await asyncio.to_thread(update_file, marker, b"")
            except OSError as error:
                raise FailedPreconditionError(
                    f"cannot write {marker}, so a restart may close the port: {error.strerror}"
                ) from error

    async def _open_when_needed(self) -> None:
        while self._address != self._config.listen_remote_api and self._is_single():
            with contextlib.suppress(WatchOverflowError):
                async with self._store.watch(Select(api.Node)) as watcher:
                    while self._is_single():
                        await watcher.next()
        try:
            await self._open_remote()
        except FailedPreconditionError as error:
            log.warning("cannot keep the remote port open", extra=fields(reason=error))

    def agent_address(self, advertised: str) -> str:
        """Return the address at which this node's agent reaches the manager."""
        is_lost = self._is_alone and _is_foreign(sockets.split_host_port(advertised)[0])
        if not (is_lost or self._is_substitute or listens_everywhere(self._config)):
            return advertised
        host, port = self._listener.getsockname()[:2]
        return sockets.join_host_port(_LOOPBACK if host in sockets.WILDCARD_HOSTS else host, port)

    async def open(self, listen: _Open) -> None:
        """Call `listen`, and have `run` repeat it if its address is unavailable."""
        before = dict(self._failed)
        try:
            await listen()
            self._failed.pop(listen, None)
        except CannotBootError as error:
            if not self._may_retry(error):
                raise
            self._failed[listen] = str(error)
        if self._failed != before:
            self._report(Status({"listeners": "; ".join(self._failed.values())}))

    async def run(self) -> None:
        """Retry until every port is bound, and open the remote port once a node has joined."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._open_when_needed())
            while self._failed:
                await self._clock.sleep(RETRY_SECONDS)
                for listen in list(self._failed):
                    await self.open(listen)

    def _is_single(self) -> bool:
        return len(self._store.view().nodes) <= 1

    def _may_retry(self, error: CannotBootError) -> bool:
        return not self._is_new and sockets.is_unavailable(error)


def _is_foreign(host: str) -> bool:
    """Return whether the host is an IP address that this machine does not have."""
    try:
        return not sockets.is_local_address(str(ip_address(host)))
    except ValueError:
        return False
