"""The node call that sends a signal to tasks."""

from swarmd.api.protos.signals_pb2 import SignalReply, SignalRequest
from swarmd.rpc.node_calls import NodeStream, decode
from workers.agent.executors.errors import ExecutorError
from workers.agent.tasks.task_set import TaskSet


async def signal_tasks(tasks: TaskSet, request: bytes, stream: NodeStream) -> None:
    """Signal each task, and reply with the reasons for any failures."""
    message = decode(SignalRequest, request)
    managers = {manager.task.id: manager for manager in tasks.managers()}
    reply = SignalReply()
    for task_id in dict.fromkeys(message.task_ids):
        if task_id not in managers:
            reply.errors[task_id] = "the task is not running"
            continue
        try:
            await managers[task_id].signal(message.signal)
        except ExecutorError as error:
            reply.errors[task_id] = str(error)
    await stream.send(reply.SerializeToString())
