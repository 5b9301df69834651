"""The `exec` operation, which connects a client to a command in one of this node's tasks."""

import asyncio
from contextlib import suppress
from typing import Final

from swarmd import api
from swarmd.api.protos.exec_pb2 import ExecInput, ExecRequest
from swarmd.common.concurrency import OwnedTasks
from swarmd.common.logs import fields, get_logger
from swarmd.errors import (
    FailedPreconditionError,
    PermissionDeniedError,
    SwarmError,
    UnimplementedError,
)
from swarmd.rpc.node_calls import NodeStream, decode
from swarmd.rules.runtime import exec_requests
from workers.agent.executors.exec import ExecProcess, RunsCommands
from workers.agent.tasks.task_set import TaskSet

log = get_logger(__name__)

_STARTED: Final = (api.TaskState.STARTING, api.TaskState.RUNNING)


class ExecHandler:
    """The handler of the `exec` operation."""

    def __init__(self, tasks: TaskSet, hostname: str, *, enabled: bool) -> None:
        self._tasks = tasks
        self._hostname = hostname
        self._enabled = enabled

    async def __call__(self, payload: bytes, stream: NodeStream) -> None:
        if not self._enabled:
            raise PermissionDeniedError(
                f"exec and cp are disabled on node {self._hostname}: to allow them, restart swarmd"
                " there with --exec enabled"
            )
        request = decode(ExecRequest, payload)
        exec_requests.check(request)
        process = await self._controller(request.task_id).exec(request)
        log.debug("started a command", extra=fields(task=request.task_id))
        forwarding = OwnedTasks()
        _ = forwarding.start(_forward_input(stream, process))
        try:
            async for output in process.output():
                await stream.send(output.SerializeToString())
        finally:
            # The input task must stop using the descriptors before they are closed.
            await asyncio.shield(_close(process, forwarding))

    def _controller(self, task_id: str) -> RunsCommands:
        manager = next((item for item in self._tasks.managers() if item.task.id == task_id), None)
        if manager is None or manager.controller is None or manager.status.state not in _STARTED:
            raise FailedPreconditionError(f"{task_id} is not running")
        if not isinstance(manager.controller, RunsCommands):
            raise UnimplementedError(f"{task_id} cannot run commands")
        return manager.controller


async def _forward_input(stream: NodeStream, process: ExecProcess) -> None:
    with suppress(SwarmError):  # If the call has failed, the handler is about to be cancelled.
        async for payload in stream:
            message = decode(ExecInput, payload)
            if message.HasField("resize"):
                await process.resize(message.resize.rows, message.resize.columns)
            elif message.close_stdin:
                process.close_stdin()
            else:
                await process.write(message.stdin)
    process.close_stdin()


async def _close(process: ExecProcess, forwarding: OwnedTasks) -> None:
    await forwarding.close()
    await process.close()
