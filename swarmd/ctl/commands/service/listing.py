"""swarmctl service ls, ps and remove."""

import time
from typing import Any

import click

from swarmd import api
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, list_tasks, resolve
from swarmd.ctl.commands.service.resume import report_blocked_services
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.filtering import COMMON_FILTERS, apply_filters, filter_option, one_of
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.next_run import format_next_run
from swarmd.ctl.output.render import quiet_option
from swarmd.ctl.output.rows import SERVICE_TITLES, name_sort_key, service_fields
from swarmd.ctl.output.task_table import ps_options, show_ps
from swarmd.errors import SwarmError

FILTERS = {
    **COMMON_FILTERS,
    "mode": one_of("replicated", "global", "replicated-job", "global-job")(
        lambda one: str(one.spec.WhichOneof("mode")).replace("_", "-")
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
async def ls(control: Control, filters: tuple[str, ...], quiet: bool, form: str) -> None:
    """List services"""
    found = apply_filters(await list_all(control, "service"), filters, FILTERS)
    await show_services(control, found, form=form, quiet=quiet)


async def show_services(
    control: Control, found: list[api.Service], *, form: str, quiet: bool = False
) -> None:
    """The list of these services, by name, with how many tasks each has."""
    found = sorted(found, key=name_sort_key)
    running = {} if quiet else await get_task_counts(control, [one.id for one in found])
    now = time.time()
    rows = [
        service_fields(one, running.get(one.id)) | {"NextRun": format_next_run(one, now)}
        for one in found
    ]
    has_schedules = any(row["NextRun"] for row in rows)
    shown = tuple(SERVICE_TITLES) if has_schedules else tuple(SERVICE_TITLES)[:-1]
    if form == "json":  # Docker's has no such key
        rows = [{key: row[key] for key in row if row[key] or key != "NextRun"} for row in rows]
    show_list(form, SERVICE_TITLES, rows, objects=found, default_columns=shown, quiet=quiet)
    if form == "table" and not quiet:
        await report_blocked_services(control, found)


async def get_task_counts(control: Control, service_ids: list[str]) -> dict[str, Any]:
    """How many tasks of each run, are wanted and are completed, by service."""
    request = api.ListServiceStatusesRequest(services=service_ids)
    reply = await control.api.ListServiceStatuses(request)
    return {one.service_id: one for one in reply.statuses}


@click.command(
    cls=SwarmCommand, examples="swarmctl service ps --filter desired-state=running web worker"
)
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@ps_options
@with_control
async def ps(control: Control, names: tuple[str, ...], **flags: Any) -> int:
    """List the tasks of services, and those before them in their slots"""
    found, wrong = [], 0
    for name in names:
        try:
            found.append(await resolve(control, "service", name))
        except SwarmError as error:
            click.echo(f"Error: {error}", err=True)
            wrong = 1
    if found:
        there = await list_tasks(control, service_ids=[one.id for one in found])
        await show_ps(control, there, **flags)
        if not flags["quiet"]:
            await report_blocked_services(control, found)
    return wrong


@click.command(cls=SwarmCommand, examples="swarmctl service rm web worker")
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@with_control
async def remove(control: Control, names: tuple[str, ...]) -> None:
    """Remove services, and stop their tasks"""
    for name in names:
        found = await resolve(control, "service", name)
        await control.api.RemoveService(api.RemoveServiceRequest(service_id=found.id))
        click.echo(found.id)
