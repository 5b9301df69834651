"""Open the user sockets to all local users, but only while a role is granted."""

import asyncio
from typing import Final

from swarmd.api.protos.access_pb2 import Grant
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig, engine_api_sockets, user_socket
from swarmd.errors import CannotBootError
from swarmd.rpc.server import Server
from swarmd.store import Select, Store, Watcher

log = get_logger(__name__)
_OWNER_ONLY: Final = 0o600
_EVERYONE: Final = 0o666


class UserSockets:
    """A component that runs on every manager."""

    def __init__(self, config: NodeConfig, store: Store) -> None:
        self._store = store
        self._own_path = user_socket(config.listen_control_api)
        self._paths = [user_socket(path) for path in engine_api_sockets(config)]

    def listen(self, server: Server) -> None:
        """Bind the manager's user socket. The node works without it."""
        try:
            server.listen_users(self._own_path)
        except CannotBootError as error:
            log.warning("users with a role cannot connect", extra=fields(reason=error))
        else:
            self._paths.append(self._own_path)

    async def run(self) -> None:
        """Follow the grants until cancelled."""
        await self._store.follow(self._follow, Select(Grant))

    async def _follow(self, watcher: Watcher) -> None:
        while True:
            mode = _EVERYONE if self._store.view().grants.find() else _OWNER_ONLY
            await asyncio.to_thread(self._set_mode, mode)
            await watcher.next()

    def _set_mode(self, mode: int) -> None:
        for path in self._paths:
            try:
                if path.is_socket():
                    path.chmod(mode)
            except OSError as error:
                log.warning("cannot change the mode of a user socket", extra=fields(reason=error))
