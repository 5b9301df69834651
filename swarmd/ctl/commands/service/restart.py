"""The `swarmctl service restart` command."""

from collections.abc import Callable, Sequence
from typing import Final

import click

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.deployments_pb2 import Deployment, StartOperationRequest
from swarmd.ctl.client import replicas
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.rollout.following import run_operation
from swarmd.ctl.rollout.options import Options
from swarmd.errors import FailedPreconditionError
from swarmd.rules.jobs import runs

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
@click.argument("names", metavar="SERVICE[.REPLICA]...", **name_arguments("service"))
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

    Tasks are replaced according to each service's update settings. For a global service, REPLICA is
    the name of a node.
    """
    selections = [await replicas.select(control, name) for name in names]
    whole = {entry.service.id: entry.service for entry in selections if entry.slot is None}
    partial = [entry for entry in selections if entry.service.id not in whole]
    if all_at_once and partial:
        raise click.UsageError(f"--all-at-once needs a service, but {partial[0].name} is a replica")
    current = [await _current_task(control, entry) for entry in partial]
    old_tasks = list({task.id: task for task in current}.values())

    def announce() -> None:
        click.echo("\n".join([*whole, *(entry.name for entry in partial)]))

    only_runs = all(runs.is_scheduled(entry.service) for entry in selections)  # `service run` waits
    options = Options(detach or only_runs, quiet, timeout_seconds)
    return await restart_all(
        control, list(whole.values()), old_tasks, options, announce, all_at_once=all_at_once
    )


async def restart_all(
    control: Control,
    whole: Sequence[api.Service],
    old_tasks: list[api.Task],
    options: Options,
    announce: Callable[[], None],
    *,
    all_at_once: bool,
) -> int:
    """Restart services and single replicas. `announce` prints the command's standard output."""

    request = StartOperationRequest(
        action=Deployment.RESTART,
        service_ids=[service.id for service in whole],
        task_ids=[task.id for task in old_tasks],
        all_at_once=all_at_once,
    )
    return await run_operation(control, request, options, announce)


async def _current_task(control: Control, replica: replicas.Selection) -> api.Task:
    name = replica.service.spec.annotations.name
    if services.is_job(replica.service):
        raise FailedPreconditionError(f"{name} is a job: run it with `swarmctl service run {name}`")
    slot = await replicas.selected_tasks(control, replica)
    return next(filter(tasks.is_wanted, slot), slot[-1])  # the restart policy may have given up
