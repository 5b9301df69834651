"""Wait for a deployment, including the updates that start only after their dependencies."""

import asyncio
import time
from collections.abc import Collection
from typing import Final

from swarmd import api
from swarmd.api import labels, services, tasks
from swarmd.api.releases import canaries
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_tasks
from swarmd.ctl.commands.stack.deploy import Deployment, list_stack_objects
from swarmd.ctl.rollout.converge import converge

_START_SECONDS: Final = 15.0  # an update that takes longer to start waits for something else
_POLL_SECONDS: Final = 0.25


async def wait_for_deployment(
    control: Control,
    deployment: Deployment,
    timeout_seconds: float | None,
    *,
    quiet: bool,
    stop_on_failure: bool,
) -> int:
    """Wait for the services to converge, and return the command's exit status.

    A service whose update waits for a dependency still runs its old tasks, so it appears to have
    converged. It is therefore checked again once the others have.
    """
    started = time.monotonic()
    pending: Collection[str] = deployment.service_ids
    remaining = timeout_seconds
    while pending:
        status = await converge(
            control,
            pending,
            remaining,
            quiet=quiet,
            unchanged=set(deployment.service_ids) - deployment.updated_ids,
            stop_on_failure=stop_on_failure,
        )
        if status:
            return status
        pending = await _find_late_updates(control, deployment)
        if timeout_seconds is not None:
            remaining = max(1, round(timeout_seconds - (time.monotonic() - started)))
    return 0


async def _find_late_updates(control: Control, deployment: Deployment) -> list[str]:
    """Return the IDs of the dependent services whose updates are running or have failed."""
    deadline = time.monotonic() + _START_SECONDS
    while deployment.updated_ids:
        dependents = [
            canaries.as_update(service)
            for service in (await list_stack_objects(control, "service", deployment.stack)).values()
            if service.id in deployment.updated_ids
            and labels.DEPENDS_ON in service.spec.annotations.labels
            and not services.is_job(service)
        ]
        unfinished = [
            service
            for service in dependents
            if service.update_status.state != api.UpdateStatus.UpdateState.COMPLETED
        ]
        if late := [service.id for service in unfinished if service.HasField("update_status")]:
            return late
        if time.monotonic() > deadline or not await _has_outdated_tasks(control, unfinished):
            break
        await asyncio.sleep(_POLL_SECONDS)
    return []


async def _has_outdated_tasks(control: Control, candidates: list[api.Service]) -> bool:
    service_ids = [service.id for service in candidates]
    if not service_ids:
        return False
    all_tasks = await list_tasks(control, service_ids=service_ids)
    filters = api.ListTasksRequest.Filters(service_ids=service_ids, up_to_date=True)
    response = await control.api.ListTasks(api.ListTasksRequest(filters=filters))
    current_ids = {task.id for task in response.tasks}
    return any(tasks.is_wanted(task) and task.id not in current_ids for task in all_tasks)
