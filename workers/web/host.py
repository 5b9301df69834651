"""This node, as the web worker sees it: what its parent reports, and the way to its manager."""

import asyncio
import json
from collections import deque
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Final, Self

from swarmd.clock import time_limit
from swarmd.config import NodeConfig
from swarmd.errors import UnavailableError
from swarmd.ipc.messages import MANAGER, WORKER
from swarmd.state.state_dir import StateDir
from workers.web.engine_api.engine import EngineClient

if TYPE_CHECKING:
    from grpc import aio

_CONNECT_SECONDS: Final = 5.0
_PAUSE_SECONDS: Final = 0.2
_KEPT: Final = 2
_WORKER: Final = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state."
    " Please run this command on a manager node or promote the current node to a manager."
)
_STARTING: Final = (
    "This node is not a swarm manager. Manager is being prepared or has trouble connecting to the"
    " cluster."
)


class Host:
    """Use it in an `async with` block, which closes the channels to the manager."""

    def __init__(self, config: NodeConfig) -> None:
        self.config = config
        self._report = StateDir(config.state_dir).node_report
        self._channel: aio.Channel | None = None
        self._open: deque[AbstractAsyncContextManager[aio.Channel]] = deque()
        self._dialling = asyncio.Lock()
        self.engine = EngineClient.from_config(config)
        """The Docker Engine of this host, or None."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._channel = None
        await self._close_all_but(0)

    def report(self) -> dict[str, Any]:
        """What the parent last said of this node: node_id, role … (swarmd/node/report.py)."""
        try:
            found = json.loads(self._report.read_bytes())
        except (OSError, ValueError):
            return {}
        return found if isinstance(found, dict) else {}

    def is_manager(self) -> bool:
        return bool(self.report().get("role") == MANAGER)

    async def channel(self) -> "aio.Channel":
        """The channel to this node's manager; raises UnavailableError, in Docker's words, without.

        All calls share it. A manager that restarted is dialled again.
        """
        if self.report().get("role") == WORKER:
            raise UnavailableError(_WORKER)
        async with self._dialling:
            if self._channel is None or not _is_ready(self._channel):
                self._channel = await self._dial_patiently()
            return self._channel

    async def _dial_patiently(self) -> "aio.Channel":
        """A manager that ended is back in a second or two: nobody who asks meanwhile need know."""
        until = asyncio.get_running_loop().time() + _CONNECT_SECONDS
        while True:
            try:
                return await self._dial()
            except UnavailableError:
                if asyncio.get_running_loop().time() > until or not self.is_manager():
                    raise
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _dial(self) -> "aio.Channel":
        # Here, and not above: a ping is answered before grpc is there.
        from swarmd.rpc.control_socket import dial_control  # noqa: PLC0415

        try:
            dialled = await dial_control(self.config.listen_control_api)
            channel = await dialled.__aenter__()
        except UnavailableError as error:
            raise UnavailableError(f"{_STARTING} ({error})") from error
        self._open.append(dialled)
        await self._close_all_but(_KEPT)  # the last calls of a manager that stops may still run
        try:
            async with time_limit(_CONNECT_SECONDS):
                await channel.channel_ready()
        except TimeoutError:
            reason = f"it does not answer within {_CONNECT_SECONDS:g} s"
            raise UnavailableError(f"{_STARTING} ({reason})") from None
        return channel

    async def _close_all_but(self, kept: int) -> None:
        while len(self._open) > kept:
            await self._open.popleft().__aexit__(None, None, None)


def _is_ready(channel: "aio.Channel") -> bool:
    from grpc import ChannelConnectivity  # noqa: PLC0415  as above

    return channel.get_state() is ChannelConnectivity.READY
