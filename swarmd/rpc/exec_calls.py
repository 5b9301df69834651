"""The client side of a command that runs in a task."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from grpc import aio

from swarmd.api.protos.exec_pb2 import ExecInput, ExecOutput, ExecRequest, TerminalSize
from swarmd.errors import UnavailableError
from swarmd.rpc.node_calls import NodeStream, decode, open_call
from swarmd.rules.runtime import exec_requests


class RemoteCommand:
    """A running command. `exit_code` is set once its output has ended."""

    def __init__(self, stream: NodeStream) -> None:
        self._stream = stream
        self.exit_code: int | None = None

    async def write(self, data: bytes) -> None:
        """Write to standard input, waiting for flow control."""
        await self._stream.send(ExecInput(stdin=data).SerializeToString())

    async def close_stdin(self) -> None:
        await self._stream.send(ExecInput(close_stdin=True).SerializeToString())

    async def resize(self, size: TerminalSize) -> None:
        await self._stream.send(ExecInput(resize=size).SerializeToString())

    async def read(self) -> ExecOutput | None:
        """Return the next output, or None once the command has exited. May raise SwarmError."""
        if self.exit_code is not None:
            return None
        payload = await self._stream.receive()
        if payload is None:
            raise UnavailableError("the node did not report the command's exit code")
        output = decode(ExecOutput, payload)
        if not output.HasField("exit_code"):
            return output
        self.exit_code = output.exit_code
        return None


@asynccontextmanager
async def start_command(
    channel: aio.Channel, node_id: str, request: ExecRequest
) -> AsyncIterator[RemoteCommand]:
    """Start a command on a task's node. Leaving the block stops it if it is still running."""
    payload = request.SerializeToString()
    async with open_call(channel, node_id, exec_requests.OPERATION, payload) as stream:
        yield RemoteCommand(stream)
