"""Stop, start and restart services from the client, if a manager is older than 0.6.0."""

import functools
import time
from collections.abc import Iterable, Sequence
from itertools import chain

import click

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.lifecycle import dependencies, held_releases, stopping, switching
from swarmd.api.protos.governor_pb2 import ResumeServiceRequest
from swarmd.ctl.client import maintenance
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all, list_tasks
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.rollout import moves
from swarmd.ctl.swarmkit.converge import converge
from swarmd.ctl.swarmkit.stopped_tasks import wait_for_tasks_to_stop
from swarmd.errors import ExitStatus, FailedPreconditionError
from swarmd.rpc import service_restarts
from swarmd.rpc.lists import get_status_name


async def stop_all(
    control: Control,
    selected: Iterable[api.Service],
    timeout_seconds: float | None,
    *,
    detach: bool,
    quiet: bool,
) -> int:
    """Stop services in dependency order, and return the exit status.

    `detach` skips the wait for the last batch only, because the order depends on the others.
    """
    batches, started_at = _stop_order(selected), time.monotonic()
    awaited = dependencies.awaited(chain(*batches))
    for batch in batches:
        for service in batch:
            await _stop(control, await _refresh(control, service), awaited, quiet=quiet)
        if detach and batch is batches[-1]:
            break
        service_ids = [service.id for service in batch]
        remaining = _remaining(timeout_seconds, started_at)
        if status := await wait_for_tasks_to_stop(control, service_ids, remaining):
            _report_skipped("stopped", batches[batches.index(batch) + 1 :])
            return status
    return 0


async def start_all(
    control: Control,
    selected: Iterable[api.Service],
    timeout_seconds: float | None,
    *,
    detach: bool,
    quiet: bool,
    is_named: bool = False,
) -> int:
    """Start services in dependency order, and return the exit status. See `stop_all`."""
    batches, started_at = _stop_order(selected)[::-1], time.monotonic()
    awaited, result = dependencies.awaited(chain(*batches)), 0
    for batch in batches:
        service_ids = [
            service.id
            for service in batch
            if await _start(control, service, awaited, quiet=quiet, is_named=is_named)
        ]
        if not service_ids or (detach and batch is batches[-1]):
            continue
        remaining = _remaining(timeout_seconds, started_at)
        # A stopped service has no replicas that a paused update has reached.
        failed_slots = {service.id: () for service in batch if services.update_paused(service)}
        status = await converge(
            control, service_ids, remaining, quiet=quiet, failed_slots=failed_slots
        )
        result, later = status or result, batches[batches.index(batch) + 1 :]
        names = list(map(display_name, batch))
        is_needed = any(dependencies.needs_success(item.spec, names) for item in chain(*later))
        if status == ExitStatus.INTERRUPTED or (status and is_needed):
            _report_skipped("started", later)
            break
    return result


def _stop_order(selected: Iterable[api.Service]) -> list[list[api.Service]]:
    return list(
        dependencies.dependents_first({display_name(service): service for service in selected})
    )


def _remaining(timeout_seconds: float | None, started_at: float) -> float | None:
    if timeout_seconds is None:
        return None
    return max(0.1, round(started_at + timeout_seconds - time.monotonic(), 1))


async def _refresh(control: Control, service: api.Service) -> api.Service:
    """Read the service again, because waiting for earlier batches can take minutes."""
    response = await control.api.GetService(api.GetServiceRequest(service_id=service.id))
    current: api.Service = response.service
    return current


async def _stop(control: Control, service: api.Service, awaited: set[str], *, quiet: bool) -> None:
    name = display_name(service)
    current = await list_tasks(control, service_ids=[service.id])
    if spec := switching.to_stop(service, current, is_awaited=name in awaited):
        await update_service(control, service, api.UpdateServiceRequest(spec=spec))
        if not quiet:
            click.echo(f"Stopping service {name}")
    elif stopping.is_stopped(service.spec):
        click.echo(f"{name} is already stopped", err=True)
    else:
        click.echo(f"{name} has already finished", err=True)


async def _start(
    control: Control, service: api.Service, awaited: set[str], *, quiet: bool, is_named: bool
) -> bool:
    """Start the replicas that are not running, and return whether there are any."""
    service = await _refresh(control, service)
    name = display_name(service)
    current = await list_tasks(control, service_ids=[service.id])
    spec = switching.to_start(service, current, is_awaited=name in awaited, is_named=is_named)
    if spec is None:
        click.echo(f"{name} {switching.describe_completed(service)}", err=True)
        return False
    if spec != service.spec:
        await update_service(control, service, api.UpdateServiceRequest(spec=spec))
        if services.is_global(service):  # its stopped tasks still occupy their nodes
            await _start_over(control, service)
    elif not (await _start_over(control, service) or switching.is_starting(service, current)):
        _report_unchanged(service, current)
        return False
    if not quiet:
        click.echo(f"Starting service {name}")
    return True


async def _start_over(control: Control, service: api.Service) -> bool:
    """Start the replicas that have exited or wait for a restart. Return whether there are any."""
    request = ResumeServiceRequest(service_id=service.id, start_over=True)
    try:
        return bool((await control.governor.ResumeService(request)).started)
    except Exception as error:
        if get_status_name(error) == "UNIMPLEMENTED":  # a SwarmKit manager
            return False
        raise


def _report_unchanged(service: api.Service, current: Sequence[api.Task]) -> None:
    name = display_name(service)
    exited = {task.slot for task in current if task.desired_state == api.TaskState.SHUTDOWN}
    if services.is_replicated(service) and exited - {
        task.slot for task in current if tasks.is_wanted(task)
    }:
        raise FailedPreconditionError(
            f"the manager did not start the exited replicas of {name}, which needs swarmd 0.5.0:"
            f" run `swarmctl service restart {name}`"
        )
    click.echo(f"{name} is not stopped", err=True)


def _report_skipped(outcome: str, batches: list[list[api.Service]]) -> None:
    if names := [display_name(service) for batch in batches for service in batch]:
        click.echo(f"Not {outcome}: {', '.join(names)}", err=True)


async def restart_all(
    control: Control,
    selected: Sequence[api.Service],
    old_tasks: list[api.Task],
    timeout_seconds: float | None,
    *,
    all_at_once: bool,
    detach: bool,
    quiet: bool,
) -> int:
    """Restart whole services and the replicas of some tasks, and return the exit status."""
    await _replace(control, old_tasks)
    for service in selected:
        old_tasks += await _restart(control, service, all_at_once=all_at_once)
    if old_tasks and not detach:
        await moves.follow(control, old_tasks, timeout_seconds, quiet=quiet)
    moved = {task.service_id for task in old_tasks}
    if detach or not (updated := [item.id for item in selected if item.id not in moved]):
        return 0
    return await converge(control, updated, timeout_seconds, quiet=quiet, is_restart=True)


async def _restart(control: Control, service: api.Service, *, all_at_once: bool) -> list[api.Task]:
    """Restart a service. If its latest release is held back, replace and return its tasks."""
    current = await service_restarts.tasks_to_replace(functools.partial(list_all, control), service)
    if current is None:
        await _force_update(control, service, all_at_once=all_at_once)
        return []
    for warning in held_releases.warnings(service, current):
        warn(warning)
    await _replace(control, current)
    return current


async def _replace(control: Control, old_tasks: Sequence[api.Task]) -> None:
    for request in service_restarts.requests(old_tasks):
        await maintenance.call(control, "ReplaceTasks", request)


async def _force_update(control: Control, service: api.Service, *, all_at_once: bool) -> None:
    """Request the replacement of all of a service's tasks."""
    request = api.UpdateServiceRequest(spec=service.spec, all_at_once=all_at_once)
    request.spec.task.force_update += 1
    response = await update_service(control, service, request)
    if all_at_once and not services.updates_all_at_once(response.service):
        warn(
            f"{service.spec.annotations.name} restarts by its update settings:"
            " --all-at-once needs swarmd 0.5.0 on the leader"
        )
