"""The `swarmctl service run` command, which starts a job or scheduled service on demand."""

import asyncio

import click

from swarmd import api
from swarmd.api import services
from swarmd.api.jobs import runs, schedules
from swarmd.api.jobs.schedules import Overlap, Schedule
from swarmd.command_line.click_extensions import SwarmCommand
from swarmd.concurrency import time_limit
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.replicas import require_started
from swarmd.ctl.client.resolve import resolve
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.completion import complete_names
from swarmd.ctl.output.table import printable
from swarmd.ctl.swarmkit.converge import converge, watch_changes
from swarmd.errors import ExitStatus, FailedPreconditionError


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service run backup
    swarmctl service run --detach backup
    """,
)
@click.argument("service_name", metavar="SERVICE", shell_complete=complete_names("service"))
@wait_options
@with_control
async def run(
    control: Control, service_name: str, *, detach: bool, quiet: bool, timeout_seconds: float | None
) -> int:
    """Run a job now and wait for it to finish

    The job's schedule, if any, is not affected.
    """
    service = await resolve(control, "service", service_name)
    schedule = schedules.read(service.spec)
    _check_runnable(service, schedule)
    spec = api.ServiceSpec()
    spec.CopyFrom(service.spec)
    spec.task.force_update += 1
    if schedule is not None and services.is_replicated(service):
        spec.replicated.replicas = schedule.replicas
    response = await update_service(control, service, api.UpdateServiceRequest(spec=spec))
    if detach:
        click.echo(service.id)
        return 0
    if not runs.has_schedule(service):
        return await converge(control, [service.id], timeout_seconds, quiet=quiet)
    return await _wait_for_run(control, response.service, timeout_seconds)


def _check_runnable(service: api.Service, schedule: Schedule | None) -> None:
    name = service.spec.annotations.name
    if schedule is None and not services.is_job(service):
        raise FailedPreconditionError(
            f"{name} is not a job and has no schedule: use `swarmctl service restart {name}` to"
            " restart its tasks"
        )
    require_started(service)
    replaces = schedule is not None and schedule.overlap is Overlap.REPLACE
    if runs.has_schedule(service) and runs.is_running(service) and not replaces:
        raise FailedPreconditionError(
            f"{name} is already running: {runs.display_message(service.update_status.message)}; "
            f"see `swarmctl service ps {name}`"
        )


async def _wait_for_run(
    control: Control, started: api.Service, timeout_seconds: float | None
) -> int:
    """Wait for the run to finish, print its result and return the exit status."""
    name, iteration = started.spec.annotations.name, services.job_iteration(started)
    try:
        async with time_limit(timeout_seconds), watch_changes(control, [started.id]) as changed:
            while True:
                changed.clear()
                request = api.GetServiceRequest(service_id=started.id)
                service = (await control.api.GetService(request)).service
                if services.job_iteration(service) != iteration:
                    click.echo(f"{name}: run {iteration} was replaced by a newer run", err=True)
                    return 1
                if not runs.is_running(service):
                    click.echo(printable(f"{name}: {service.update_status.message}"), err=True)
                    return int(runs.has_failed(service))
                await changed.wait()
    except TimeoutError:
        click.echo(f"{name}: run {iteration} did not finish within {timeout_seconds:g} s", err=True)
        return 1
    except asyncio.CancelledError:  # Ctrl+C stops the client only
        click.echo(f"Continuing in the background; see swarmctl service ps {name}", err=True)
        return ExitStatus.INTERRUPTED
