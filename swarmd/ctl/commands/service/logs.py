"""The `swarmctl service logs` command."""

from typing import Any

import click

from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.logs.streaming import logs_options, show_logs


@click.command(cls=SwarmCommand, examples="swarmctl service logs --follow --tail 20 web")
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@logs_options
@with_control
async def logs(control: Control, names: tuple[str, ...], **flags: Any) -> int:
    """Show the logs of services or tasks"""
    return await show_logs(control, ["service", "task"], names, **flags)
