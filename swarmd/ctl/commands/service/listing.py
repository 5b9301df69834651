"""The `swarmctl service ls`, `ps` and `remove` commands."""

import time
from typing import Any

import click

from swarmd import api
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, list_tasks, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.filtering import COMMON_FILTERS, apply_filters, filter_option, one_of
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import quiet_option
from swarmd.ctl.views import states
from swarmd.ctl.views.rows import SERVICE_TITLES, name_sort_key, service_fields
from swarmd.ctl.views.task_table import ps_options, show_ps
from swarmd.errors import SwarmError
from swarmd.rules.display.next_run import format_next_run

FILTERS = {
    **COMMON_FILTERS,
    "mode": one_of("replicated", "global", "replicated-job", "global-job")(
        lambda service: str(service.spec.WhichOneof("mode")).replace("_", "-")
    ),
}


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service ls --filter label=tier=web
    swarmctl service ls --format '{{.Name}}: {{.Replicas}}'
    """,
)
@filter_option(FILTERS)
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, filters: tuple[str, ...], quiet: bool, output_format: str) -> None:
    """List services"""
    services = apply_filters(await list_all(control, "service"), filters, FILTERS)
    await show_services(control, services, output_format=output_format, quiet=quiet)


async def show_services(
    control: Control, services: list[api.Service], *, output_format: str, quiet: bool = False
) -> None:
    """Print services with their task counts, sorted by name."""
    services = sorted(services, key=name_sort_key)
    counts = {} if quiet else await get_task_counts(control, [service.id for service in services])
    now = time.time()
    rows = [
        service_fields(service, counts.get(service.id)) | {"NextRun": format_next_run(service, now)}
        for service in services
    ]
    has_schedules = any(row["NextRun"] for row in rows)
    columns = tuple(SERVICE_TITLES) if has_schedules else tuple(SERVICE_TITLES)[:-1]
    if output_format == "json":  # omit an empty NextRun, which Docker's output does not have
        rows = [{key: row[key] for key in row if row[key] or key != "NextRun"} for row in rows]
    show_list(
        output_format,
        SERVICE_TITLES,
        rows,
        objects=services,
        default_columns=columns,
        optional_columns=("ID", "Mode", "Image"),
        quiet=quiet,
    )
    if output_format == "table" and not quiet:
        states.print_notes(await states.get_states(control, counts))


async def get_task_counts(control: Control, service_ids: list[str]) -> dict[str, Any]:
    """Fetch the running, desired and completed task counts by service ID."""
    request = api.ListServiceStatusesRequest(services=service_ids)
    response = await control.api.ListServiceStatuses(request)
    return {status.service_id: status for status in response.statuses}


@click.command(
    cls=SwarmCommand, examples="swarmctl service ps --filter desired-state=running web worker"
)
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@ps_options
@with_control
async def ps(control: Control, names: tuple[str, ...], **flags: Any) -> int:
    """List the current and previous tasks of services"""
    services, exit_status = [], 0
    for name in names:
        try:
            services.append(await resolve(control, "service", name))
        except SwarmError as error:
            click.echo(f"Error: {await control.describe_error(error)}", err=True)
            exit_status = 1
    if services:
        tasks = await list_tasks(control, service_ids=[service.id for service in services])
        await show_ps(control, tasks, [service.id for service in services], **flags)
    return exit_status


@click.command(cls=SwarmCommand, examples="swarmctl service rm web worker")
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@with_control
async def remove(control: Control, names: tuple[str, ...]) -> None:
    """Remove services and stop their tasks"""
    for name in names:
        service = await resolve(control, "service", name)
        await control.api.RemoveService(api.RemoveServiceRequest(service_id=service.id))
        click.echo(service.id)
