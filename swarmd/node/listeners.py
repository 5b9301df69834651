"""The listening sockets of the web worker: the parent holds them, and starts it for a client.

Nobody's call is lost while it starts or ends: who connects waits in the socket. An address that
nobody asked for and that cannot be had is logged, and the node goes on without it.
"""

import asyncio
import contextlib
import socket
from pathlib import Path
from typing import Final, Self

from swarmd import logs
from swarmd.config import ENGINE_API_SOCKET, ENGINE_API_TLS_FILES, NodeConfig
from swarmd.errors import CannotBootError
from swarmd.rpc.sockets import SocketUse, bind_control, bind_remote, remove_control

log = logs.get_logger(__name__)
NONE: Final = "none"
TCP: Final = "tcp://"
_ENGINE_API: Final = SocketUse("Engine API socket", "--listen-engine-api")


class Listeners:
    """For an `async with` block, at whose end their files are removed."""

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._files: dict[socket.socket, Path | None] = {}

    async def __aenter__(self) -> Self:
        """Raises CannotBootError for an address that was given, and that cannot be had."""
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
        return tuple(listener.fileno() for listener in self._files)

    async def wait_client(self) -> None:
        """Return when somebody has connected whom nobody let in yet."""
        loop, came = asyncio.get_running_loop(), asyncio.Event()
        listeners = list(self._files)
        for one in listeners:
            loop.add_reader(one, came.set)
        try:
            await came.wait()
        finally:
            for one in listeners:
                loop.remove_reader(one)

    def _bind(self) -> None:
        given = self._config.listen_engine_api
        for address in given:
            if address != NONE:
                self._listen(address)
        if not given:
            beside = self._config.listen_control_api.with_name(ENGINE_API_SOCKET)
            try:
                self._listen(str(beside))
            except CannotBootError as error:
                log.warning("no Engine API for Docker's clients", extra=logs.fields(reason=error))

    def _listen(self, address: str) -> None:
        if address.startswith(TCP):
            check_tls(address, self._config.engine_api_tls)
            self._files[bind_remote(address.removeprefix(TCP))] = None
        else:
            path = Path(address.removeprefix("unix://"))
            self._files[bind_control(path, self._config.control_group, _ENGINE_API)] = path

    def _close(self) -> None:
        for listener, path in self._files.items():
            with contextlib.suppress(OSError):
                remove_control(path, listener) if path else listener.close()
        self._files.clear()


def check_tls(address: str, directory: str) -> None:
    """Without certificates of its clients, it would give the cluster to whoever calls."""
    if not directory:
        raise CannotBootError(
            f"--listen-engine-api {address}: give --engine-api-tls too, a directory"
            f" with {', '.join(ENGINE_API_TLS_FILES)}: who calls has to show a certificate of"
            " that CA"
        )
    missing = [name for name in ENGINE_API_TLS_FILES if not (Path(directory) / name).is_file()]
    if missing:
        raise CannotBootError(f"--engine-api-tls {directory}: {', '.join(missing)} is not there")
