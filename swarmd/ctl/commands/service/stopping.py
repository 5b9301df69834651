"""The `swarmctl service stop` and `start` commands."""

import time
from collections.abc import Iterable, Sequence
from itertools import chain

import click

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.lifecycle import dependencies, stopping, switching
from swarmd.api.protos.governor_pb2 import ResumeServiceRequest
from swarmd.api.settings import options
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import display_name, list_tasks, resolve
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.rollout.converge import converge
from swarmd.ctl.rollout.stopped_tasks import wait_for_tasks_to_stop
from swarmd.errors import ExitStatus, FailedPreconditionError
from swarmd.rpc.lists import get_status_name


@click.command(cls=SwarmCommand, examples="swarmctl service stop web worker")
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@wait_options
@with_control
async def stop(
    control: Control,
    names: tuple[str, ...],
    *,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int:
    """Stop services without removing them

    A service keeps its definition, ports and replica count until you start it again. A job's active
    run is cancelled, and its schedule is paused. Dependents stop before their dependencies.
    """
    selected = [await resolve(control, "service", name) for name in names]
    return await stop_all(control, selected, timeout_seconds, detach=detach, quiet=quiet)


@click.command(cls=SwarmCommand, examples="swarmctl service start web worker")
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@wait_options
@with_control
async def start(
    control: Control,
    names: tuple[str, ...],
    *,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int:
    """Start services that are not running

    A stopped service returns to its previous replica count, or to one replica. Replicas that have
    exited or wait for a restart start at once. Dependencies start before their dependents.
    """
    selected = [await resolve(control, "service", name) for name in names]
    return await start_all(
        control, selected, timeout_seconds, detach=detach, quiet=quiet, scales_up=True
    )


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
    scales_up: bool = False,
) -> int:
    """Start services in dependency order, and return the exit status. See `stop_all`.

    With `scales_up`, a service that has no replicas gets one.
    """
    batches, started_at = _stop_order(selected)[::-1], time.monotonic()
    awaited, result = dependencies.awaited(chain(*batches)), 0
    for batch in batches:
        service_ids = [
            service.id
            for service in batch
            if await _start(control, service, awaited, quiet=quiet, scales_up=scales_up)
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
    control: Control, service: api.Service, awaited: set[str], *, quiet: bool, scales_up: bool
) -> bool:
    """Start the replicas that are not running, and return whether there are any."""
    service = await _refresh(control, service)
    name = display_name(service)
    current = await list_tasks(control, service_ids=[service.id])
    spec = switching.to_start(service, current, is_awaited=name in awaited)
    if spec is None and services.is_job(service) and options.of_service(service.spec).run_at_boot:
        spec = switching.forced(service.spec)  # unlike a migration, it is meant to be repeated
    if spec is None:
        command = f"swarmctl service {'run' if services.is_job(service) else 'restart'} {name}"
        click.echo(f"{name} has already completed: `{command}` runs it again", err=True)
        return False
    if scales_up and stopping.is_off(spec):
        spec.replicated.replicas = 1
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
