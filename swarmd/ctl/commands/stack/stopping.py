"""The `swarmctl stack stop` and `start` commands."""

import click

from swarmd import api
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.commands.service.stopping import start_all, stop_all
from swarmd.ctl.commands.stack.deploy import list_stack_objects
from swarmd.errors import NotFoundError


@click.command(cls=SwarmCommand, examples="swarmctl stack stop shop")
@click.argument("name", metavar="STACK")
@wait_options
@with_control
async def stop(
    control: Control, name: str, *, detach: bool, quiet: bool, timeout_seconds: float | None
) -> int:
    """Stop the services of a stack without removing them

    Dependents stop before their dependencies. With --detach, the command still waits for all but
    the last services in that order.
    """
    selected = await _services(control, name)
    return await stop_all(control, selected, timeout_seconds, detach=detach, quiet=quiet)


@click.command(cls=SwarmCommand, examples="swarmctl stack start shop")
@click.argument("name", metavar="STACK")
@wait_options
@with_control
async def start(
    control: Control, name: str, *, detach: bool, quiet: bool, timeout_seconds: float | None
) -> int:
    """Start the stopped services of a stack

    Dependencies start before their dependents. With --detach, the command still waits for all but
    the last services in that order.
    """
    selected = await _services(control, name)
    return await start_all(control, selected, timeout_seconds, detach=detach, quiet=quiet)


async def _services(control: Control, stack: str) -> list[api.Service]:
    by_name = await list_stack_objects(control, "service", stack)
    if not by_name:
        raise NotFoundError("stack", stack)
    return list(by_name.values())
