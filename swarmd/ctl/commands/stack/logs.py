"""The `swarmctl stack logs` command."""

from typing import Any

import click

from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.logs.streaming import logs_options, show_logs


@click.command(cls=SwarmCommand, examples="swarmctl stack logs --follow --tail 20 shop")
@click.argument("name", metavar="STACK")
@logs_options
@with_control
async def logs(control: Control, name: str, **flags: Any) -> int:
    """Show the logs of all services of a stack"""
    return await show_logs(control, ["stack"], [name], **flags)
