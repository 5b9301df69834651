"""The `swarmctl stack restart` command."""

from functools import partial

import click

from swarmd.api import services
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_labelled
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.commands.service.restart import all_at_once_option, restart_all
from swarmd.ctl.rollout.options import Options
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.rules import labels
from swarmd.rules.lifecycle import dependencies, stopping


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
    restarted, lines = [], []
    for key in dependencies.in_order(graph):
        service = by_name[key]
        if stopping.is_stopped(service.spec):
            lines.append(f"Leaving service {key} stopped")
        elif not services.is_job(service):
            lines.append(f"Restarting service {key}")
            restarted.append(service)
    if not restarted:
        raise FailedPreconditionError(
            f"{name} has only jobs and stopped services: use `swarmd start {name}` or"
            " `swarmctl service run JOB`"
        )
    options, announce = (
        Options(detach, quiet, timeout_seconds),
        partial(click.echo, "\n".join(lines)),
    )
    return await restart_all(control, restarted, [], options, announce, all_at_once=all_at_once)
