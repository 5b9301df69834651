"""The `swarmctl service stop` and `start` commands."""

import time
from collections.abc import Iterable

import click

from swarmd import api
from swarmd.api import services
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import stopping
from swarmd.api.lifecycle.dependencies import dependents_first
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import display_name, list_tasks, resolve
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.rollout.converge import converge
from swarmd.ctl.rollout.stopped_tasks import wait_for_tasks_to_stop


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
    """Start stopped services

    Each service returns to its previous replica count. Dependencies start before their dependents.
    """
    selected = [await resolve(control, "service", name) for name in names]
    return await start_all(control, selected, timeout_seconds, detach=detach, quiet=quiet)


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
    for batch in batches:
        for service in batch:
            await _stop(control, await _refresh(control, service), quiet=quiet)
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
) -> int:
    """Start services in dependency order, and return the exit status. See `stop_all`."""
    batches, started_at = _stop_order(selected)[::-1], time.monotonic()
    for batch in batches:
        service_ids = [
            service.id
            for service in batch
            if await _start(control, await _refresh(control, service), quiet=quiet)
        ]
        if not service_ids or (detach and batch is batches[-1]):
            continue
        remaining = _remaining(timeout_seconds, started_at)
        # A stopped service has no replicas that a paused update has reached.
        failed_slots = {service.id: () for service in batch if services.update_paused(service)}
        status = await converge(
            control, service_ids, remaining, quiet=quiet, failed_slots=failed_slots
        )
        if status:
            _report_skipped("started", batches[batches.index(batch) + 1 :])
            return status
    return 0


def _stop_order(selected: Iterable[api.Service]) -> list[list[api.Service]]:
    return list(dependents_first({display_name(service): service for service in selected}))


def _remaining(timeout_seconds: float | None, started_at: float) -> float | None:
    if timeout_seconds is None:
        return None
    return max(0.1, round(started_at + timeout_seconds - time.monotonic(), 1))


async def _refresh(control: Control, service: api.Service) -> api.Service:
    """Read the service again, because waiting for earlier batches can take minutes."""
    response = await control.api.GetService(api.GetServiceRequest(service_id=service.id))
    current: api.Service = response.service
    return current


async def _stop(control: Control, service: api.Service, *, quiet: bool) -> None:
    name = display_name(service)
    if stopping.is_stopped(service.spec):
        click.echo(f"{name} is already stopped", err=True)
    elif services.is_job(service) and runs.is_finished_job(  # starting it would run it again
        service, await list_tasks(control, service_ids=[service.id])
    ):
        click.echo(f"{name} has already finished", err=True)
    else:
        request = api.UpdateServiceRequest(spec=stopping.stopped(service.spec))
        await update_service(control, service, request)
        if not quiet:
            click.echo(f"Stopping service {name}")


async def _start(control: Control, service: api.Service, *, quiet: bool) -> bool:
    """Start a service, and return whether it was stopped."""
    name = display_name(service)
    if not stopping.is_stopped(service.spec):
        has_no_replicas = services.is_replicated(service) and not service.spec.replicated.replicas
        hint = f", but has 0 replicas: run swarmctl service scale {name}=1" * has_no_replicas
        click.echo(f"{name} is not stopped{hint}", err=True)
        return False
    request = api.UpdateServiceRequest(spec=stopping.started(service.spec))
    await update_service(control, service, request)
    if not quiet:
        click.echo(f"Starting service {name}")
    return True


def _report_skipped(outcome: str, batches: list[list[api.Service]]) -> None:
    if names := [display_name(service) for batch in batches for service in batch]:
        click.echo(f"Not {outcome}: {', '.join(names)}", err=True)
