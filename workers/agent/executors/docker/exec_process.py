"""Run a command in a task's container through Docker Engine's exec API."""

import asyncio
import json
import os
import signal
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.exec_pb2 import ExecOutput, ExecRequest
from swarmd.common.concurrency import time_limit
from swarmd.rules.runtime import exec_requests
from swarmd.system import libc
from swarmd.system.files import archives
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.output import FrameDecoder
from workers.agent.executors.errors import ExecutorError, TemporaryError
from workers.agent.executors.exec import HANGUP_GRACE_SECONDS
from workers.common.engine_stream import EngineAddress, EngineStream

_POLL_SECONDS: Final = 0.02
_MAX_POLL_SECONDS: Final = 1.0
_START_SECONDS: Final = 60.0
_MAX_HEAD_BYTES: Final = 64 << 10
_START_FAILED: Final = b"OCI runtime exec failed"
_UPLOAD: Final = """
command -v tar > /dev/null || exit 127
if [ -d "$1" ]; then echo directory; cd -- "$1"; else echo other; cd -- "$2"; fi && exec tar -xof -
"""


def _command(request: ExecRequest) -> list[str]:
    """Return the command. A copy runs the image's tar, because the archive API acts as root."""
    if request.download_path:
        directory, name = archives.split(request.download_path)
        return ["tar", "-cf", "-", "-C", directory, f"./{name}"]
    if path := request.upload_path:
        return ["sh", "-c", _UPLOAD, "cp", path, archives.split(path)[0]]
    return list(request.command)


async def start(engine: Engine, container: str, request: ExecRequest) -> "ContainerCommand":
    """Start the request in a running container, or raise ExecutorError."""
    has_terminal = request.HasField("terminal")
    created = await engine.call(
        lambda client: client.exec_create(
            container,
            _command(request),
            stdin=request.stdin and not request.detach,
            stdout=not request.detach,
            stderr=not request.detach,
            tty=has_terminal,
            user=request.user,
            environment=list(request.env),
            workdir=request.directory or None,
        )
    )
    command = ContainerCommand(engine, created["Id"], has_terminal=has_terminal)
    if request.detach:
        await engine.call(lambda client: client.exec_start(created["Id"], detach=True))
    else:
        await command.attach(request)
    return command


class ContainerCommand:
    """The `ExecProcess` implementation for a container. A detached one has no stream."""

    def __init__(self, engine: Engine, exec_id: str, *, has_terminal: bool) -> None:
        self._engine = engine
        self._id = exec_id
        self._has_terminal = has_terminal
        self._stream: EngineStream | None = None
        self._received = b""
        self._has_exited = False

    async def attach(self, request: ExecRequest) -> None:
        """Start the command. The SDK cannot be used: it loses output that follows the headers."""
        options: dict[str, Any] = {"Tty": self._has_terminal}
        if self._has_terminal:
            options["ConsoleSize"] = [request.terminal.rows, request.terminal.columns]
        body = json.dumps(options)
        message = (
            f"POST /v{self._engine.api_version}/exec/{self._id}/start HTTP/1.1\r\nHost: docker\r\n"
            "Connection: Upgrade\r\nUpgrade: tcp\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\n\r\n{body}"
        )
        try:
            async with time_limit(_START_SECONDS):
                self._stream = await EngineAddress(self._engine.address).connect()
                await self._stream.write(message.encode())
                await self._read_head(self._stream)
        except BaseException as error:
            await self.close()
            if isinstance(error, OSError):
                raise self._connection_error(error) from error
            raise
        if self._has_terminal:  # Engines before API version 1.42 ignore ConsoleSize.
            await self.resize(request.terminal.rows, request.terminal.columns)

    async def _read_head(self, stream: EngineStream) -> None:
        data = b""
        while b"\r\n\r\n" not in data and len(data) < _MAX_HEAD_BYTES:
            if not (chunk := await stream.read()):
                break
            data += chunk
        head, _, self._received = data.partition(b"\r\n\r\n")
        if head.split()[1:2] not in ([b"101"], [b"200"]):
            reason = (self._received or head.partition(b"\r\n")[0]).decode(errors="replace")
            raise ExecutorError(f"Docker Engine did not start the command: {reason.strip()}")

    async def write(self, data: bytes) -> None:
        if self._stream is not None:
            with suppress(OSError, RuntimeError):  # The command has exited, or input has ended.
                await self._stream.write(data)

    def close_stdin(self) -> None:
        if self._stream is not None and not self._has_terminal:
            self._stream.write_eof()

    async def resize(self, rows: int, columns: int) -> None:
        with suppress(ExecutorError):  # The command has exited, or has no terminal.
            await self._engine.call(lambda client: client.exec_resize(self._id, rows, columns))

    async def output(self) -> AsyncIterator[ExecOutput]:
        if self._stream is None:
            yield ExecOutput(exit_code=0)
            return
        is_first, is_missing = True, False
        async for stream, data in self._frames(self._stream):
            # The engine writes its own error to the command's standard output.
            failed = is_first and data.startswith(_START_FAILED)
            is_missing |= failed and (b"not found" in data or b"no such file" in data)
            is_first = False
            is_error = failed or stream == api.LogStream.LOG_STREAM_STDERR
            yield ExecOutput(stderr=data) if is_error else ExecOutput(stdout=data)
        code = await self._wait_exited()
        yield ExecOutput(exit_code=exec_requests.NOT_FOUND if is_missing and code else code)

    async def close(self) -> None:
        if self._stream is None:
            return
        self._stream.close()
        if not self._has_exited:
            with suppress(ExecutorError, OSError):
                await self._hang_up()

    async def _frames(self, stream: EngineStream) -> AsyncIterator[tuple[int, bytes]]:
        decoder = FrameDecoder()
        try:
            while data := self._received or await stream.read():
                self._received = b""
                if self._has_terminal:
                    yield api.LogStream.LOG_STREAM_STDOUT, data
                else:
                    for frame in decoder.feed(data):
                        yield frame
        except ConnectionError:
            return  # The engine resets the connection if the command leaves input unread.
        except OSError as error:
            raise self._connection_error(error) from error

    async def _inspect(self) -> dict[str, Any]:
        return dict(await self._engine.call(lambda client: client.exec_inspect(self._id)))

    async def _wait_exited(self) -> int:
        delay = _POLL_SECONDS
        while (state := await self._inspect())["Running"] or state["ExitCode"] is None:
            await asyncio.sleep(delay)
            delay = min(2 * delay, _MAX_POLL_SECONDS)
        self._has_exited = True
        return int(state["ExitCode"])

    async def _hang_up(self) -> None:
        """Stop the command if it runs on this host. The Engine API has no call for that."""
        async with time_limit(_START_SECONDS):
            # The engine can send the command's first output before it has recorded the PID.
            while (state := await self._inspect())["Running"] and not state["Pid"]:  # noqa: ASYNC110
                await asyncio.sleep(_POLL_SECONDS)
        if not state["Running"]:
            return
        with os.fdopen(libc.pidfd_open(state["Pid"]), "rb", buffering=0) as process:
            cgroups = await asyncio.to_thread(Path(f"/proc/{state['Pid']}/cgroup").read_text)
            if state["ContainerID"] in cgroups:
                libc.pidfd_send_signal(process.fileno(), signal.SIGHUP)
                await asyncio.sleep(HANGUP_GRACE_SECONDS)
                libc.pidfd_send_signal(process.fileno(), signal.SIGKILL)

    def _connection_error(self, error: OSError) -> TemporaryError:
        reason = error.strerror or "timed out"
        return TemporaryError(f"cannot reach Docker Engine at {self._engine.address}: {reason}")
