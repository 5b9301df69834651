"""The `swarmctl node retire` command."""

import click

from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.timeouts import Timeout
from swarmd.ctl.completion import complete_names


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl node retire --dry-run node1
    swarmctl node retire node1
    """,
)
@click.argument("name", metavar="NODE|self", shell_complete=complete_names("node"))
@click.option(
    "--timeout",
    "seconds",
    type=Timeout(),
    default="15m",
    show_default=True,
    help="Maximum time for each wait, apart from copying data",
)
@click.option("--dry-run", is_flag=True, help="Check the server and show the plan")
@click.option("-y", "--yes", is_flag=True, help="Do not ask before something is left or lost")
@with_control
async def retire(control: Control, name: str, seconds: float, dry_run: bool, yes: bool) -> None:
    """Move everything off a server, and remove it

    The command moves the data directories and the replicas, demotes the node, disables its unit
    through SSH, and makes it leave. It deletes no data, and changes nothing if the quorum would be
    lost or something cannot move. Run it again to resume.

    For a server that is down, it lists what would be lost, and asks before it removes the node.
    """
    from swarmd.ctl.servers.retire import runner  # noqa: PLC0415 - deferred for startup time

    await runner.retire(control, name, dry_run=dry_run, is_confirmed=yes, seconds=seconds)
