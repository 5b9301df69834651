"""swarmctl service run: a job, or what runs by a schedule, now and not when it is due."""

import asyncio

import click

from swarmd import api
from swarmd.api import runs, schedules, services
from swarmd.api.schedules import Overlap, Schedule
from swarmd.clock import time_limit
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import resolve
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.completion import complete_names
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.converge import converge, watch_changes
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
    control: Control, service_name: str, *, detach: bool, quiet: bool, most_seconds: float | None
) -> int:
    """Run a job now, and wait until it has ended

    Its schedule, if it has one, stays as it is.
    """
    found = await resolve(control, "service", service_name)
    schedule = schedules.read(found.spec)
    _check(found, schedule)
    spec = api.ServiceSpec()
    spec.CopyFrom(found.spec)
    spec.task.force_update += 1
    if schedule is not None and services.is_replicated(found):
        spec.replicated.replicas = schedule.replicas
    reply = await update_service(control, found, api.UpdateServiceRequest(spec=spec))
    if detach:
        click.echo(found.id)
        return 0
    if not runs.has_schedule(found):
        return await converge(control, [found.id], most_seconds, quiet=quiet)
    return await _wait(control, reply.service, most_seconds)


def _check(found: api.Service, schedule: Schedule | None) -> None:
    name = found.spec.annotations.name
    if schedule is None and not services.is_job(found):
        raise FailedPreconditionError(
            f"{name} is no job, and has no schedule: `swarmctl service restart {name}` starts its"
            " tasks anew"
        )
    replaces = schedule is not None and schedule.overlap is Overlap.REPLACE
    if runs.has_schedule(found) and runs.is_running(found) and not replaces:
        raise FailedPreconditionError(
            f"{name} is at work: {found.update_status.message}; see `swarmctl service ps {name}`"
        )


async def _wait(control: Control, begun: api.Service, most_seconds: float | None) -> int:
    """Until that run has ended; says how it did."""
    name, number = begun.spec.annotations.name, services.job_iteration(begun)
    try:
        async with time_limit(most_seconds), watch_changes(control, [begun.id]) as changed:
            while True:
                changed.clear()
                request = api.GetServiceRequest(service_id=begun.id)
                service = (await control.api.GetService(request)).service
                if services.job_iteration(service) != number:
                    click.echo(f"{name}: another run took the place of run {number}", err=True)
                    return 1
                if not runs.is_running(service):
                    click.echo(printable(f"{name}: {service.update_status.message}"), err=True)
                    return int(runs.has_failed(service))
                await changed.wait()
    except TimeoutError:
        click.echo(f"{name}: run {number} has not ended after {most_seconds:g} s", err=True)
        return 1
    except asyncio.CancelledError:  # Ctrl+C: only the waiting ends
        click.echo(f"No longer waiting; it goes on: swarmctl service ps {name}", err=True)
        return ExitStatus.INTERRUPTED
