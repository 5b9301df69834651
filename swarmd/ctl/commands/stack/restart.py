"""The `swarmctl stack restart` command."""

import click

from swarmd.api import labels, services
from swarmd.api.lifecycle import dependencies, stopping
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_labelled
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.commands.service.restart import all_at_once_option, restart_service, wait_restarted
from swarmd.errors import FailedPreconditionError, NotFoundError


@click.command(cls=SwarmCommand, examples="swarmctl stack restart shop")
@click.argument("name", metavar="STACK")
@all_at_once_option
@wait_options
@with_control
async def restart(
    control: Control,
    name: str,
    *,
    all_at_once: bool,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int:
    """Restart the services of a stack

    Dependencies restart before their dependents. Jobs do not run again, and stopped services stay
    stopped.
    """
    members = await list_labelled(control, "service", {labels.STACK: name})
    if not members:
        raise NotFoundError("stack", name)
    by_name = {service.spec.annotations.name: service for service in members}
    graph = {key: dependencies.read(by_name[key].spec) for key in sorted(by_name)}
    restarted, old_tasks = [], []
    for key in dependencies.in_order(graph):
        service = by_name[key]
        if stopping.is_stopped(service.spec):
            click.echo(f"Leaving service {key} stopped")
        elif not services.is_job(service):
            click.echo(f"Restarting service {key}")
            old_tasks += await restart_service(control, service, all_at_once=all_at_once)
            restarted.append(service.id)
    if not restarted:
        raise FailedPreconditionError(
            f"{name} has only jobs and stopped services: use `swarmctl stack start {name}` or"
            " `swarmctl service run JOB`"
        )
    if detach:
        return 0
    return await wait_restarted(control, restarted, old_tasks, timeout_seconds, quiet=quiet)
