"""The node call that reports the resource use of tasks."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

import psutil

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.stats_pb2 import StatsRequest, StatsResponse, TaskStats
from swarmd.api.tasks import is_host_process
from swarmd.common.clock import Clock
from swarmd.errors import InvalidArgumentError
from swarmd.rpc.node_calls import NodeStream, decode
from workers.agent.common import usage
from workers.agent.tasks.task_set import TaskSet

_MAX_WINDOW_SECONDS: Final = 5.0
_TASKS_PER_MESSAGE: Final = 1000


ListPorts = Callable[[api.Task], dict[str, bool]]


async def send_stats(
    tasks: TaskSet, list_ports: ListPorts, clock: Clock, message: bytes, stream: NodeStream
) -> None:
    """Measure the selected tasks and send the results."""
    request = decode(StatsRequest, message)
    if not 0 <= request.cpu_window_seconds <= _MAX_WINDOW_SECONDS:
        raise InvalidArgumentError(f"the CPU window must be from 0 to {_MAX_WINDOW_SECONDS:g} s")
    ids = {*request.task_ids, *request.service_ids}
    selected = [
        (task, status)
        for task, status in tasks.task_statuses()
        if not ids or task.id in ids or task.service_id in ids
    ]
    first = last = await usage.sample(selected)
    if first and request.cpu_window_seconds:
        await clock.sleep(request.cpu_window_seconds)
        last = await usage.sample(selected)
    node_memory, now = psutil.virtual_memory().total, clock.now()
    results = [
        _describe(task, first[task.id], last[task.id], node_memory, now)
        for task, _ in selected
        if task.id in first and task.id in last
    ]
    if request.lists_ports:
        await asyncio.to_thread(_add_ports, results, selected, list_ports)
    for start in range(0, len(results), _TASKS_PER_MESSAGE):
        response = StatsResponse(tasks=results[start : start + _TASKS_PER_MESSAGE])
        await stream.send(response.SerializeToString())


def _add_ports(
    results: Iterable[TaskStats],
    selected: Iterable[tuple[api.Task, api.TaskStatus]],
    list_ports: ListPorts,
) -> None:
    by_id = {result.task_id: result for result in results}
    for task, status in selected:
        if (result := by_id.get(task.id)) and is_host_process(task):
            current = api.Task()
            current.CopyFrom(task)
            current.status.CopyFrom(status)
            for port, is_open in list_ports(current).items():
                (result.open_ports if is_open else result.closed_ports).append(port)


def _describe(
    task: api.Task, first: usage.Sample, last: usage.Sample, node_memory: int, now: float
) -> TaskStats:
    return TaskStats(
        task_id=task.id,
        service_id=task.service_id,
        cpu_seconds=last.cpu_seconds,
        cpu_percent=usage.cpu_percent(first, last),
        memory_bytes=last.memory_bytes,
        memory_limit_bytes=task.spec.resources.limits.memory_bytes or node_memory,
        processes=last.processes,
        started_at=times.timestamp(last.started_at),
        uptime_seconds=max(0.0, now - last.started_at),
        restarts=last.restarts,
        oom_kills=last.oom_kills,
    )
