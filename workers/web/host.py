"""Access to the local node: its status report, its manager and its Docker Engine."""

import asyncio
from collections import deque
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Final, Self

from swarmd.common.concurrency import time_limit
from swarmd.config import NodeConfig
from swarmd.errors import UnavailableError
from swarmd.ipc.messages import MANAGER, WORKER
from swarmd.state import mirror
from swarmd.state.state_dir import StateDir
from workers.web.engine_api.engine import EngineClient

if TYPE_CHECKING:
    from grpc import aio

_CONNECT_TIMEOUT: Final = 5.0
_RETRY_INTERVAL: Final = 0.2
_MAX_OPEN_CHANNELS: Final = 2
_NOT_A_MANAGER: Final = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state."
    " Please run this command on a manager node or promote the current node to a manager."
)
_MANAGER_UNAVAILABLE: Final = (
    "This node is not a swarm manager. Manager is being prepared or has trouble connecting to the"
    " cluster."
)


class Host:
    """The local node. Use it with `async with`, which closes the manager channels on exit."""

    user = ""
    """The name of the Unix user whose roles apply, if the client is not an admin by its socket."""
    is_limited = False
    """Whether the client must not see or change this node's tasks and files."""
    sees_all_stacks = True

    def __init__(self, config: NodeConfig) -> None:
        self.config = config
        self._channel: aio.Channel | None = None
        self._connections: deque[AbstractAsyncContextManager[aio.Channel]] = deque()
        self._dial_lock = asyncio.Lock()
        self.engine = EngineClient.from_config(config)
        """The Docker Engine of this host, or None."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._channel = None
        await self._close_all_but(0)

    def report(self) -> dict[str, Any]:
        """Return the parent's latest status report, with fields such as node_id and role."""
        return mirror.read_report(StateDir(self.config.state_dir))

    def is_manager(self) -> bool:
        return bool(self.report().get("role") == MANAGER)

    async def channel(self) -> "aio.Channel":
        """Return the shared channel to the local manager, reconnecting if it has restarted.

        Raises UnavailableError with Docker's message if there is no manager.
        """
        if self.report().get("role") == WORKER:
            raise UnavailableError(_NOT_A_MANAGER)
        async with self._dial_lock:
            if self._channel is None or not _is_ready(self._channel):
                self._channel = await self._dial_with_retries()
            return self._channel

    async def _dial_with_retries(self) -> "aio.Channel":
        """Retry for a few seconds, so that clients do not notice a manager restart."""
        deadline = asyncio.get_running_loop().time() + _CONNECT_TIMEOUT
        while True:
            try:
                return await self._dial()
            except UnavailableError:
                if asyncio.get_running_loop().time() > deadline or not self.is_manager():
                    raise
            await asyncio.sleep(_RETRY_INTERVAL)

    async def _dial(self) -> "aio.Channel":
        # Imported lazily, so that /_ping does not wait for gRPC to load.
        from swarmd.rpc.control_socket import dial_control  # noqa: PLC0415

        try:
            connection = await dial_control(self.config.listen_control_api)
            channel = await connection.__aenter__()
        except UnavailableError as error:
            raise UnavailableError(f"{_MANAGER_UNAVAILABLE} ({error})") from error
        self._connections.append(connection)
        await self._close_all_but(_MAX_OPEN_CHANNELS)  # the previous one may have active calls
        try:
            async with time_limit(_CONNECT_TIMEOUT):
                await channel.channel_ready()
        except TimeoutError:
            reason = f"no response within {_CONNECT_TIMEOUT:g} s"
            raise UnavailableError(f"{_MANAGER_UNAVAILABLE} ({reason})") from None
        return channel

    async def _close_all_but(self, count: int) -> None:
        while len(self._connections) > count:
            await self._connections.popleft().__aexit__(None, None, None)


def _is_ready(channel: "aio.Channel") -> bool:
    from grpc import ChannelConnectivity  # noqa: PLC0415  gRPC is loaded lazily

    return channel.get_state() is ChannelConnectivity.READY
