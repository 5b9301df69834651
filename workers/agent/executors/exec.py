"""The interface for running an additional command in a task."""

from collections.abc import AsyncIterator
from typing import Final, Protocol, runtime_checkable

from swarmd.api.protos.exec_pb2 import ExecOutput, ExecRequest

HANGUP_GRACE_SECONDS: Final = 2.0
"""The time between SIGHUP and SIGKILL for a command whose client has left."""


class ExecProcess(Protocol):
    """A running command. Input that it does not accept is discarded."""

    async def write(self, data: bytes) -> None:
        """Write to standard input, waiting until the command reads it."""

    def close_stdin(self) -> None:
        """Signal the end of input. This has no effect on a terminal."""

    async def resize(self, rows: int, columns: int) -> None:
        """Set the size of the terminal, if there is one."""

    def output(self) -> AsyncIterator[ExecOutput]:
        """Yield the output, then the exit code. The command blocks while the caller does."""

    async def close(self) -> None:
        """Stop the command if it is still running, and release its streams."""


@runtime_checkable
class RunsCommands(Protocol):
    """A controller that can run commands in its task."""

    async def exec(self, request: ExecRequest) -> ExecProcess:
        """Start a command or a copy in the running task. Raise SwarmError on failure."""
