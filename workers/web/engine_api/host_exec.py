"""`docker exec` for host processes, through the same node call as `swarmctl exec`."""

import secrets
import struct
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeVar

from grpc import aio

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.exec_pb2 import ExecOutput, ExecRequest, TerminalSize
from swarmd.common.concurrency import OwnedTasks, cancel_and_wait, wait_any
from swarmd.errors import SwarmError
from swarmd.rpc.exec_calls import RemoteCommand, start_command
from swarmd.rules.runtime import exec_requests
from workers.web.engine_api import passthrough, queries
from workers.web.engine_api.host_processes import with_engine_fallback
from workers.web.http.messages import (
    HandlerResult,
    Hijack,
    HttpError,
    RawStream,
    Response,
    json_response,
)
from workers.web.http.routes import Call, Route

_MAX_INSTANCES: Final = 256
_MAX_REQUEST_BYTES: Final = 256 << 10
_MAX_TERMINAL_SIZE: Final = 0xFFFF
_FRAME_HEADER: Final = struct.Struct(">BxxxI")
_T = TypeVar("_T")


@dataclass(slots=True)
class _Instance:
    """An exec instance, which a client creates, starts once and then inspects."""

    request: ExecRequest
    node_id: str
    stdout: bool
    stderr: bool
    is_started: bool = False
    command: RemoteCommand | None = None
    exit_code: int | None = None

    @property
    def is_running(self) -> bool:
        return self.is_started and self.exit_code is None


class HostExecs:
    """The exec instances of host processes. Requests for other instances go to the engine."""

    def __init__(self) -> None:
        self._instances: dict[str, _Instance] = {}

    def routes(self) -> tuple[Route, ...]:
        return (
            Route("POST", "/containers/{id}/exec", with_engine_fallback(self._create)),
            Route("POST", "/exec/{id}/start", partial(self._dispatch, _start)),
            Route("POST", "/exec/{id}/resize", partial(self._dispatch, _resize)),
            Route("GET", "/exec/{id}/json", partial(self._dispatch, _inspect)),
        )

    async def _create(self, call: Call, task: api.Task) -> Response:
        if tasks.is_terminal(task):
            raise HttpError(409, f"container {task.id} is not running")
        if not call.host.is_manager():
            raise HttpError(
                501, f"exec in a host process needs a manager: run `swarmd exec {task.id}` on one"
            )
        body = await call.request.json()
        request = _parse_request(body)
        request.task_id, request.on_behalf_of = task.id, call.request.caller
        idle = [key for key, instance in self._instances.items() if not instance.is_running]
        if len(idle) >= _MAX_INSTANCES:
            del self._instances[idle[0]]
        exec_id = secrets.token_hex(32)
        streams = _field(body, "AttachStdout", bool), _field(body, "AttachStderr", bool)
        self._instances[exec_id] = _Instance(request, task.node_id, *streams)
        return json_response({"Id": exec_id}, 201)

    async def _dispatch(self, handler: Any, call: Call) -> HandlerResult:
        if (instance := self._instances.get(call.params["id"])) is not None:
            result: HandlerResult = await handler(call, instance)
            return result
        if call.host.engine is None:
            raise HttpError(404, f"No such exec instance: {call.params['id']}")
        return await passthrough.forward(call)


def _field(body: dict[str, Any], name: str, kind: type[_T]) -> _T:
    value = body.get(name)
    if value is None:
        return kind()
    if not isinstance(value, kind):
        raise HttpError(400, f"invalid {name}: expected {kind.__name__}")
    return value


def _parse_request(body: dict[str, Any]) -> ExecRequest:
    if _field(body, "Privileged", bool):
        raise HttpError(400, "privileged exec is not supported for host processes: use --user root")
    try:
        request = ExecRequest(
            command=_field(body, "Cmd", list),
            user=_field(body, "User", str),
            directory=_field(body, "WorkingDir", str),
            env=[entry for entry in _field(body, "Env", list) if "=" in entry],
            stdin=_field(body, "AttachStdin", bool),
            terminal=_parse_size(body.get("ConsoleSize")) if _field(body, "Tty", bool) else None,
        )
    except (TypeError, ValueError) as error:
        raise HttpError(400, "invalid exec options: expected UTF-8 strings") from error
    if not request.command:
        raise HttpError(400, "No exec command specified")
    if request.ByteSize() > _MAX_REQUEST_BYTES:
        raise HttpError(413, f"the command and its variables exceed {_MAX_REQUEST_BYTES} bytes")
    exec_requests.check(request)
    return request


def _parse_size(size: Any) -> TerminalSize:
    match size:
        case None:
            return TerminalSize()
        case [int(rows), int(columns)] if min(size) >= 0 and max(size) <= _MAX_TERMINAL_SIZE:
            return TerminalSize(rows=rows, columns=columns)
    raise HttpError(400, f"invalid terminal size: height and width are 0 to {_MAX_TERMINAL_SIZE}")


async def _start(call: Call, instance: _Instance) -> HandlerResult:
    body, channel = await call.request.json(), await call.host.channel()
    if instance.is_started:
        raise HttpError(409, f"exec {call.params['id']} has already been started")
    request = instance.request
    if request.HasField("terminal") and body.get("ConsoleSize"):
        request.terminal.CopyFrom(_parse_size(body["ConsoleSize"]))
    request.detach, is_framed = _field(body, "Detach", bool), not _field(body, "Tty", bool)
    instance.is_started = True
    if request.detach:
        return await _start_detached(channel, instance)
    head = "HTTP/1.1 200 OK\r\n"
    if "upgrade" in call.request.headers:
        head = "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
    kind = "multiplexed" if is_framed else "raw"
    head += f"Content-Type: application/vnd.docker.{kind}-stream\r\n\r\n"
    return Hijack(_Session(channel, instance, head.encode(), is_framed=is_framed).run)


async def _start_detached(channel: aio.Channel, instance: _Instance) -> Response:
    instance.exit_code, failure = exec_requests.CANNOT_RUN, b""
    async with start_command(channel, instance.node_id, instance.request) as command:
        while (output := await command.read()) is not None:
            failure = output.stderr
    instance.exit_code = command.exit_code
    if command.exit_code:
        raise HttpError(400, failure.decode(errors="replace").strip())
    return Response()


class _Session:
    """A started instance on a hijacked connection."""

    def __init__(
        self, channel: aio.Channel, instance: _Instance, head: bytes, *, is_framed: bool
    ) -> None:
        self._channel = channel
        self._instance = instance
        self._head = head
        self._is_framed = is_framed

    async def run(self, client: RawStream) -> None:
        """Relay the command. As in Docker, a failure is reported in the output."""
        instance, code = self._instance, exec_requests.CANNOT_RUN
        try:
            await client.write(self._head)
            async with start_command(self._channel, instance.node_id, instance.request) as command:
                instance.command = command
                await self._relay(client, command)
                code = code if command.exit_code is None else command.exit_code
        except SwarmError as error:
            await client.write(self._encode(ExecOutput(stderr=f"{error}\r\n".encode())))
        finally:
            instance.command, instance.exit_code = None, code
        client.write_eof()

    async def _relay(self, client: RawStream, command: RemoteCommand) -> None:
        request = self._instance.request
        owned = OwnedTasks()
        pumps = [owned.start(self._send_output(client, command))]
        if request.stdin:
            pumps.append(owned.start(_send_input(client, command)))
        try:
            # The input of a terminal ends only if the client has left.
            awaited = pumps if request.HasField("terminal") else pumps[:1]
            (await wait_any(awaited))[0].result()
        finally:
            await cancel_and_wait(*pumps)

    async def _send_output(self, client: RawStream, command: RemoteCommand) -> None:
        while (output := await command.read()) is not None:
            if self._instance.stdout if output.stdout else self._instance.stderr:
                await client.write(self._encode(output))

    def _encode(self, output: ExecOutput) -> bytes:
        data = output.stdout or output.stderr
        if not self._is_framed:
            return data
        return _FRAME_HEADER.pack(1 if output.stdout else 2, len(data)) + data


async def _send_input(client: RawStream, command: RemoteCommand) -> None:
    with suppress(ConnectionError):
        while data := await client.read():
            await command.write(data)
    await command.close_stdin()


async def _resize(call: Call, instance: _Instance) -> Response:
    size = _parse_size([queries.parse_integer(call.request.query, name) for name in "hw"])
    if instance.command is not None:
        await instance.command.resize(size)
    elif instance.request.HasField("terminal"):
        instance.request.terminal.CopyFrom(size)
    return Response()


async def _inspect(call: Call, instance: _Instance) -> Response:
    request = instance.request
    return json_response(
        {
            "ID": call.params["id"],
            "ContainerID": request.task_id,
            "Running": instance.is_running,
            "ExitCode": instance.exit_code,
            "ProcessConfig": {
                "tty": request.HasField("terminal"),
                "entrypoint": request.command[0],
                "arguments": request.command[1:],
                "privileged": False,
                "user": request.user,
            },
            "OpenStdin": request.stdin,
            "OpenStdout": instance.stdout,
            "OpenStderr": instance.stderr,
            "CanRemove": False,
            "DetachKeys": "",
            "Pid": 0,
        }
    )


ROUTES: Final = HostExecs().routes()
