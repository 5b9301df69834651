"""The transport of node calls, and a replacement for tar. Data directories are real ones."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, Final

from swarmd.api.protos.node_calls_pb2 import CallFrame
from swarmd.common.concurrency import OwnedTasks, first_of
from swarmd.errors import Status, SwarmError
from swarmd.rpc.node_calls import NodeStream
from workers.agent.calls.data import DataHandler
from workers.manager.relays.node_calls.server import Call, NodeCallRelay
from workers.simulation.network import Link, Network

_FILE: Final = "version"
_COPY_SECONDS: Final = 1.0


def read(directory: Path) -> bytes:
    """Return the content of a simulated data directory, which may be empty or missing."""
    try:
        return (directory / _FILE).read_bytes()
    except FileNotFoundError:
        return b""


def write(directory: Path, content: bytes) -> None:
    (directory / _FILE).write_bytes(content)


class SimulatedTransfer:
    """Copies the only file of a directory. It verifies nothing, so a late write is lost."""

    async def measure(self, path: Path) -> tuple[int, int]:
        return len(read(path)), 0

    async def send(self, path: Path, stream: NodeStream, *, numeric_owners: bool) -> None:
        if content := read(path):
            await stream.send(content)
        await asyncio.sleep(_COPY_SECONDS)
        await stream.send(b"")

    async def receive(self, path: Path, stream: NodeStream) -> None:
        while content := await stream.receive():
            write(path, content)
        await stream.receive()
        await asyncio.sleep(_COPY_SECONDS)


class SimulatedRelay(NodeCallRelay):
    """The real relay, which passes each call to the node's session instead of a gRPC stream."""

    network: Network

    @contextlib.asynccontextmanager
    async def open(self, node_id: str, operation: str, request: bytes) -> AsyncIterator[Call]:
        async with super().open(node_id, operation, request) as call:
            closed = asyncio.Event()
            self.network.node_calls[node_id].put_nowait((call, closed, self._finish))
            try:
                yield call
            finally:
                closed.set()


async def serve(calls: asyncio.Queue[Any], link: Link, handler: DataHandler) -> None:
    """Answer a node's calls until its session ends."""
    async with OwnedTasks() as owned:
        while True:
            call, closed, finish = await calls.get()
            _ = owned.start(_Stream(call, link).answer(handler, closed, finish))


class _Stream(NodeStream):
    def __init__(self, call: Call, link: Link) -> None:
        self._call = call
        self._link = link

    async def send(self, message: bytes) -> None:
        await self._link.up()
        await self._call.to_client.put(CallFrame(data=message))

    async def receive(self) -> bytes:
        while (frame := await anext(self._call.to_node, None)) is None:
            await asyncio.Event().wait()  # The cancellation follows.
        await self._link.down()
        return bytes(frame.data)

    async def answer(
        self, handler: DataHandler, closed: asyncio.Event, finish: Callable[..., None]
    ) -> None:
        result = CallFrame.Result(code=Status.UNAVAILABLE, message="disconnected")
        try:
            await self._link.up()
            await self._link.down()
            if self._call.result is None:
                self._call.answered.set()
                await first_of(handler(self._call.opening.request, self), self._cancelled(closed))
                await self._link.up()
                result.Clear()
        except SwarmError as error:
            result = CallFrame.Result(code=error.status, message=str(error))
        finally:
            finish(self._call, result)

    async def _cancelled(self, closed: asyncio.Event) -> None:
        await closed.wait()
        await self._link.down()
