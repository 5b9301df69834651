"""The `swarmctl stack remove` command."""

import click

from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.timeouts import OPTIONAL_TIMEOUT
from swarmd.ctl.commands.data import delete_stack_data
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.stacks.removal import list_stack, remove
from swarmd.errors import ExitStatus


@click.command("remove", cls=SwarmCommand)
@click.argument("names", metavar="STACK...", nargs=-1, required=True)
@click.option(
    "-d",
    "--detach/--no-detach",
    default=True,
    help="Do not wait for tasks to stop (the default; use --detach=false to wait)",
)
@click.option(
    "--delete-data", is_flag=True, help="Also delete all copies of their data directories"
)
@OPTIONAL_TIMEOUT
@with_control
async def remove_command(
    control: Control,
    names: tuple[str, ...],
    *,
    detach: bool,
    delete_data: bool,
    timeout_seconds: float | None,
) -> int:
    """Remove stacks with their services, secrets, configs and networks"""
    status = 0
    detach = detach and timeout_seconds is None and not delete_data  # both imply waiting
    options = Options(detach=detach, timeout_seconds=timeout_seconds)
    for name in names:
        failed = 0
        if any((await list_stack(control, name)).values()):
            failed = await remove(control, [name], [], options)
        else:
            click.echo(f"Nothing found in stack: {name}", err=True)
        if failed == ExitStatus.INTERRUPTED:
            return failed
        status |= failed or (delete_data and await delete_stack_data(control, name))
    return status
