"""The `swarmctl service restart` command."""

import functools
from collections.abc import Sequence
from typing import Final

import click

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.releases import payload_versions
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client import maintenance, replicas
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.rollout import moves
from swarmd.ctl.rollout.converge import converge
from swarmd.errors import FailedPreconditionError
from swarmd.rpc import restarts

all_at_once_option: Final = click.option(
    "--all-at-once",
    is_flag=True,
    help="Restart all replicas of a service together, ignoring its update parallelism and delay",
)


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service restart web worker
    swarmctl service restart web.2
    swarmctl service restart --all-at-once worker
    """,
)
@click.argument("names", metavar="SERVICE[.SLOT]...", **name_arguments("service"))
@all_at_once_option
@wait_options
@with_control
async def restart(
    control: Control,
    names: tuple[str, ...],
    *,
    all_at_once: bool,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int:
    """Perform a rolling restart of services or replicas

    Tasks are replaced according to each service's update settings. For a global service, SLOT is
    the name of a node.
    """
    selections = [await replicas.select(control, name) for name in names]
    whole = {entry.service.id: entry.service for entry in selections if entry.slot is None}
    partial = [entry for entry in selections if entry.service.id not in whole]
    if all_at_once and partial:
        raise click.UsageError(f"--all-at-once needs a service, but {partial[0].name} is a replica")
    current = [await _current_task(control, entry) for entry in partial]
    old_tasks = list({task.id: task for task in current}.values())
    await _replace(control, old_tasks)
    for service in whole.values():
        old_tasks += await restart_service(control, service, all_at_once=all_at_once)
    for identifier in (*whole, *(entry.name for entry in partial)):
        click.echo(identifier)
    if detach:
        return 0
    return await wait_restarted(control, list(whole), old_tasks, timeout_seconds, quiet=quiet)


async def wait_restarted(
    control: Control,
    service_ids: Sequence[str],
    old_tasks: Sequence[api.Task],
    timeout_seconds: float | None,
    *,
    quiet: bool,
) -> int:
    """Wait for the replacement of these tasks, and for the updates of the other services."""
    if old_tasks:
        await moves.follow(control, old_tasks, timeout_seconds, quiet=quiet)
    moved = {task.service_id for task in old_tasks}
    if not (updated := [key for key in service_ids if key not in moved]):
        return 0
    return await converge(control, updated, timeout_seconds, quiet=quiet, is_restart=True)


async def restart_service(
    control: Control, service: api.Service, *, all_at_once: bool
) -> list[api.Task]:
    """Restart a service. If its latest release is held back, replace and return its tasks."""
    current = await restarts.tasks_to_replace(functools.partial(list_all, control), service)
    if current is None:
        await _force_update(control, service, all_at_once=all_at_once)
        return []
    name = service.spec.annotations.name
    effect = "gets a rolling restart of its running replicas, which keep their release"
    click.echo(
        f"Warning: {name} {effect if current else 'has no running replica to restart'}: its latest"
        " update has failed or waits for a migration",
        err=True,
    )
    for warning in payload_versions.held_warnings(service, (task.spec for task in current)):
        click.echo(f"Warning: {warning}", err=True)
    await _replace(control, current)
    return current


async def _replace(control: Control, old_tasks: Sequence[api.Task]) -> None:
    for request in restarts.requests(old_tasks):
        await maintenance.call(control, "ReplaceTasks", request)


async def _force_update(control: Control, service: api.Service, *, all_at_once: bool) -> None:
    """Request the replacement of all of a service's tasks."""
    request = api.UpdateServiceRequest(spec=service.spec, all_at_once=all_at_once)
    request.spec.task.force_update += 1
    response = await update_service(control, service, request)
    if all_at_once and not services.updates_all_at_once(response.service):
        click.echo(
            f"Warning: {service.spec.annotations.name} restarts by its update settings:"
            " --all-at-once needs swarmd 0.5.0 on the leader",
            err=True,
        )


async def _current_task(control: Control, replica: replicas.Selection) -> api.Task:
    name = replica.service.spec.annotations.name
    if services.is_job(replica.service):
        raise FailedPreconditionError(f"{name} is a job: run it with `swarmctl service run {name}`")
    slot = await replicas.selected_tasks(control, replica)
    return next(filter(tasks.is_wanted, slot), slot[-1])  # the restart policy may have given up
