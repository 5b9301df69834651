"""Restart a service from the client, if the managers are older than 0.6.0."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api.lifecycle import dependencies, held_releases
from swarmd.api.protos.maintenance_pb2 import ReplaceTasksRequest

ListObjects = Callable[..., Awaitable[Sequence[Any]]]
_TASKS_PER_CALL: Final = 100


async def tasks_to_replace(list_all: ListObjects, service: api.Service) -> list[api.Task] | None:
    """Return the running tasks to restart with their own specs, or None to force an update."""
    names = sorted(dependencies.awaited([service]))
    jobs = await list_all("service", names=names) if names else ()
    migrations = [(job, await list_all("task", service_ids=[job.id])) for job in jobs]
    current = await list_all("task", service_ids=[service.id])
    return held_releases.tasks_to_replace(service, current, migrations)


def requests(old_tasks: Sequence[api.Task]) -> Iterator[ReplaceTasksRequest]:
    for start in range(0, len(old_tasks), _TASKS_PER_CALL):
        batch = old_tasks[start : start + _TASKS_PER_CALL]
        yield ReplaceTasksRequest(task_ids=[task.id for task in batch])
