"""Socket activation for the web subprocess.

The parent owns the listening sockets and starts the subprocess when a client connects. While it
starts or stops, connections wait in the backlog. Failure to bind the default socket or a user
socket is only logged. Deleted socket files are created again.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final, Self

from swarmd.common import logs
from swarmd.common.clock import Clock
from swarmd.config import ENGINE_API_SOCKET, NodeConfig, engine_api_sockets, user_socket
from swarmd.errors import CannotBootError
from swarmd.rpc.socket_files import RETRY_SECONDS, restore_mode, wait_deleted
from swarmd.rpc.sockets import (
    TCP,
    SocketUse,
    bind_control,
    bind_remote,
    bind_users,
    check_tls,
    is_unavailable,
    remove_control,
)
from swarmd.system.processes.forks import close_on_fork

log = logs.get_logger(__name__)
NONE: Final = "none"
_ENGINE_API: Final = SocketUse("Engine API socket", "--listen-engine-api")


class Listeners:
    """An async context manager that binds the sockets, and removes their files on exit."""

    def __init__(self, config: NodeConfig, *, may_wait: bool = False) -> None:
        """With `may_wait`, an unavailable address is not an error, and `maintain` retries it."""
        self._may_wait = may_wait
        self._unavailable: dict[str, str] = {}  # errors by address
        self._deleted: list[socket.socket] = []  # `wait_client` may still be polling them
        self._config = config
        self._sockets: dict[socket.socket, Path | None] = {}
        self.user_descriptors: tuple[int, ...] = ()

    async def __aenter__(self) -> Self:
        """Bind the sockets. Raise CannotBootError if a configured address is unavailable."""
        try:
            await asyncio.to_thread(self._bind)
        except BaseException:
            self._close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self._close)

    @property
    def descriptors(self) -> tuple[int, ...]:
        """The listeners whose clients are admins."""
        descriptors = (listener.fileno() for listener in self._sockets)
        return tuple(number for number in descriptors if number not in self.user_descriptors)

    @property
    def problem(self) -> str:
        return "; ".join(self._unavailable.values())

    async def maintain(self, clock: Clock, on_change: Callable[[bool], None]) -> None:
        """Bind the missing sockets until cancelled. `on_change` receives whether one is new."""
        modes: dict[Path, int | None] = {}
        while True:
            by_path = {path: listener for listener, path in self._sockets.items() if path}
            deleted = await wait_deleted(by_path, clock, RETRY_SECONDS if self.problem else None)
            for path, mode in deleted.items():
                del self._sockets[by_path[path]]
                self._deleted.append(by_path[path])
                if (descriptor := by_path[path].fileno()) in self.user_descriptors:
                    self.user_descriptors = tuple(set(self.user_descriptors) - {descriptor})
                    modes[path] = mode
                else:
                    self._unavailable[str(path)] = f"{path} was deleted"
            before = set(self._sockets)
            await self._retry()
            if deleted or self._sockets.keys() != before:
                self._bind_user_sockets()
            for path in set(modes).intersection(self._sockets.values()):
                restore_mode(path, modes.pop(path))
            on_change(self._sockets.keys() != before)

    async def _retry(self) -> None:
        for address in list(self._unavailable):
            try:
                self._sockets |= await asyncio.to_thread(self._open, address)
                del self._unavailable[address]
            except CannotBootError as error:
                self._unavailable[address] = str(error)

    async def wait_client(self) -> None:
        """Wait until a connection is pending on any socket."""
        loop, pending = asyncio.get_running_loop(), asyncio.Event()
        listeners = list(self._sockets)
        for listener in listeners:
            loop.add_reader(listener, pending.set)
        try:
            await pending.wait()
        finally:
            for listener in listeners:
                loop.remove_reader(listener)

    def _bind(self) -> None:
        addresses, paths = self._config.listen_engine_api, engine_api_sockets(self._config)
        for path in paths:
            if user_socket(path) in paths:  # the manager would open it to every user
                raise CannotBootError(
                    f"--listen-engine-api {user_socket(path)} is reserved for the user socket of"
                    f" {path}: choose another name"
                )
        for address in addresses:
            try:
                self._sockets |= {} if address == NONE else self._open(address)
            except CannotBootError as error:
                if not (self._may_wait and is_unavailable(error)):
                    raise
                self._unavailable[address] = str(error)
        if not addresses:
            default_path = self._config.listen_control_api.with_name(ENGINE_API_SOCKET)
            try:
                self._sockets |= self._open(str(default_path))
            except CannotBootError as error:
                log.warning("the Engine API is unavailable", extra=logs.fields(reason=error))
        self._bind_user_sockets()

    def _bind_user_sockets(self) -> None:
        for listener, path in list(self._sockets.items()):
            is_admin = listener.fileno() in self.descriptors
            if path and is_admin and user_socket(path) not in self._sockets.values():
                self._listen_users(user_socket(path))

    def _listen_users(self, path: Path) -> None:
        try:
            listener = bind_users(path)
        except CannotBootError as error:
            details = logs.fields(reason=error)
            log.warning("the Engine API is unavailable to users with a role", extra=details)
        else:
            close_on_fork(listener.fileno())
            self._sockets[listener] = path
            self.user_descriptors += (listener.fileno(),)

    def _open(self, address: str) -> dict[socket.socket, Path | None]:
        if address.startswith(TCP):
            check_tls(address, self._config.engine_api_tls)
            listener, path = bind_remote(address.removeprefix(TCP)), None
        else:
            path = Path(address.removeprefix("unix://"))
            listener = bind_control(path, self._config.control_group, _ENGINE_API)
        close_on_fork(listener.fileno())
        return {listener: path}

    def _close(self) -> None:
        for listener, path in self._sockets.items():
            with contextlib.suppress(OSError):
                remove_control(path, listener) if path else listener.close()
        self._sockets.clear()
        while self._deleted:
            self._deleted.pop().close()
