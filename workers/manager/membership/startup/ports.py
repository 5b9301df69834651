"""Bind the manager's TCP ports. One that is unavailable must not keep the programs down."""

import asyncio
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from typing import Final

from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, NeedsRepairError
from swarmd.ipc.messages import Status, Up
from swarmd.rpc import sockets
from swarmd.rpc.server import Server
from swarmd.rpc.socket_files import RETRY_SECONDS
from swarmd.store import Store
from workers.manager.membership.addresses import listens_everywhere

_LOOPBACK: Final = "127.0.0.1"
_Open = Callable[[], Awaitable[None]]


class Ports:
    """The remote port, and a component that retries the ports that could not be bound.

    A new cluster has nothing to keep running, so there an unavailable port is an error.
    """

    def __init__(self, config: NodeConfig, store: Store, report: Callable[[Up], None]) -> None:
        """Bind the remote port, or on a single server a substitute for the local agent."""
        self._config = config
        self._clock = store.clock
        self._report = report
        self._failed: dict[_Open, str] = {}
        self._is_alone = len(store.view().nodes.find()) <= 1
        self._is_new = self._is_alone and not store.view().services.find()
        self._is_substitute = False
        try:
            self._listener = sockets.bind_remote_api(config.listen_remote_api)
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
            address = self._config.listen_remote_api
            server.accept_from(await asyncio.to_thread(sockets.bind_remote_api, address))

        server.accept_from(self._listener)
        if self._is_substitute:
            await self.open(listen)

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
        """Retry until every port is open."""
        while self._failed:
            await self._clock.sleep(RETRY_SECONDS)
            for listen in list(self._failed):
                await self.open(listen)

    def _may_retry(self, error: CannotBootError) -> bool:
        return not self._is_new and sockets.is_unavailable(error)


def _is_foreign(host: str) -> bool:
    """Return whether the host is an IP address that this machine does not have."""
    try:
        return not sockets.is_local_address(str(ip_address(host)))
    except ValueError:
        return False
