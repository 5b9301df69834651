"""Restart a service without rolling out a release that has failed or waits for a migration.

An ordinary restart is a forced update, which gives every replica the service's latest spec.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.lifecycle import dependencies, moves, stopping
from swarmd.api.protos.maintenance_pb2 import ReplaceTasksRequest
from swarmd.api.releases import canaries, revisions
from swarmd.api.task_labels import TaskLabel

ListObjects = Callable[..., Awaitable[Sequence[Any]]]
_TASKS_PER_CALL: Final = 100


async def tasks_to_replace(list_all: ListObjects, service: api.Service) -> list[api.Task] | None:
    """Return the running tasks to restart with their own specs, or None to force an update."""
    if services.is_job(service):
        return None
    is_halted = _is_halted(service)
    if not (is_halted or await _awaits_migration(list_all, service)):
        return None
    current = await list_all("task", service_ids=[service.id])
    newest_first = sorted(filter(tasks.is_wanted, current), key=tasks.created, reverse=True)
    oldest = {moves.slot_of(task): task for task in newest_first}.values()
    if is_halted:  # versions also differ if the client may not see the changed values
        is_held = stopping.is_off(service.spec) or any(
            task.spec_version != service.spec_version for task in oldest
        )
    else:
        is_held = any(task.spec != service.spec.task for task in oldest)
    if not is_held:
        return None
    return [task for task in oldest if _can_restart(task, service)]


def _can_restart(task: api.Task, service: api.Service) -> bool:
    """Leave out a replica that crashes with the failed release, whose restart would never end."""
    is_new = task.spec_version == service.spec_version
    crashes = is_new and TaskLabel.RESTART_FAILURES.read(task) > 0
    return tasks.is_running(task) and not (crashes or tasks.is_unreachable(task))


def requests(old_tasks: Sequence[api.Task]) -> Iterator[ReplaceTasksRequest]:
    for start in range(0, len(old_tasks), _TASKS_PER_CALL):
        batch = old_tasks[start : start + _TASKS_PER_CALL]
        yield ReplaceTasksRequest(task_ids=[task.id for task in batch])


def _is_halted(service: api.Service) -> bool:
    """Return whether a deployed service has a paused update that may be more than a restart."""
    is_hidden = any(entry.endswith("=REDACTED") for entry in service.spec.task.container.env)
    return (
        service.HasField("deployed_scale")
        and service.update_status.state == api.UpdateStatus.UpdateState.PAUSED
        and not canaries.is_active(service)
        and (is_hidden or not revisions.is_same(service.previous_spec, service.spec))
    )


async def _awaits_migration(list_all: ListObjects, service: api.Service) -> bool:
    names = sorted(dependencies.awaited([service]))
    for job in await list_all("service", names=names) if names else ():
        job_tasks = await list_all("task", service_ids=[job.id])
        if not dependencies.is_met(dependencies.Condition.COMPLETED, job, job_tasks):
            return True
    return False
