"""The node calls that signal and reload tasks."""

import asyncio
from collections.abc import Awaitable, Callable

from swarmd.api.protos.signals_pb2 import SignalReply, SignalRequest
from swarmd.rpc.node_calls import NodeStream, decode
from workers.agent.executors.errors import ExecutorError
from workers.agent.tasks.task_manager import TaskManager
from workers.agent.tasks.task_set import TaskSet


async def signal_tasks(tasks: TaskSet, request: bytes, stream: NodeStream) -> None:
    """Signal each task, and reply with the reasons for any failures."""
    message = decode(SignalRequest, request)
    await _apply(tasks, message, lambda manager: manager.signal(message.signal), stream)


async def reload_tasks(tasks: TaskSet, request: bytes, stream: NodeStream) -> None:
    """Run each task's reload command, and reply with the reasons for any failures."""
    await _apply(tasks, decode(SignalRequest, request), TaskManager.reload, stream)


async def _apply(
    tasks: TaskSet,
    message: SignalRequest,
    action: Callable[[TaskManager], Awaitable[None]],
    stream: NodeStream,
) -> None:
    managers = {manager.task.id: manager for manager in tasks.managers()}
    reply = SignalReply()

    async def apply_to(manager: TaskManager) -> None:
        try:
            await action(manager)
        except ExecutorError as error:
            reply.errors[manager.task.id] = str(error)

    async with asyncio.TaskGroup() as group:
        for task_id in dict.fromkeys(message.task_ids):
            if task_id in managers:
                group.create_task(apply_to(managers[task_id]))
            else:
                reply.errors[task_id] = "the task is not running"
    await stream.send(reply.SerializeToString())
