"""The `swarmctl service restart` command."""

import click

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.maintenance_pb2 import ReplaceTasksRequest
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client import maintenance, replicas
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.rollout import moves
from swarmd.ctl.rollout.converge import converge
from swarmd.errors import FailedPreconditionError


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service restart web worker
    swarmctl service restart web.2
    """,
)
@click.argument("names", metavar="SERVICE[.SLOT]...", **name_arguments("service"))
@wait_options
@with_control
async def restart(
    control: Control,
    names: tuple[str, ...],
    *,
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
    current = [await _current_task(control, entry) for entry in partial]
    old_tasks = list({task.id: task for task in current}.values())
    if old_tasks:
        request = ReplaceTasksRequest(task_ids=[task.id for task in old_tasks])
        await maintenance.call(control, "ReplaceTasks", request)
    for service in whole.values():
        spec = api.ServiceSpec()
        spec.CopyFrom(service.spec)
        spec.task.force_update += 1
        await update_service(control, service, api.UpdateServiceRequest(spec=spec))
    for identifier in (*whole, *(entry.name for entry in partial)):
        click.echo(identifier)
    if detach:
        return 0
    if old_tasks:
        await moves.follow(control, old_tasks, timeout_seconds, quiet=quiet)
    return await converge(control, whole, timeout_seconds, quiet=quiet) if whole else 0


async def _current_task(control: Control, replica: replicas.Selection) -> api.Task:
    name = replica.service.spec.annotations.name
    if services.is_job(replica.service):
        raise FailedPreconditionError(f"{name} is a job: run it with `swarmctl service run {name}`")
    slot = await replicas.selected_tasks(control, replica)
    return next(filter(tasks.is_wanted, slot), slot[-1])  # the restart policy may have given up
