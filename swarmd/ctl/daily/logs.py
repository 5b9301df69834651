"""The `logs` command."""

from typing import Any

import click
from click.core import ParameterSource

from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.json_client import names_argument
from swarmd.ctl.logs.streaming import logs_options, show_logs
from swarmd.ctl.output.render import is_terminal


@click.command(cls=SwarmCommand, examples="swarmctl logs -f\nswarmctl logs --since 03:00 web")
@names_argument()
@logs_options
@with_control
async def logs(control: Control, names: tuple[str, ...], **flags: Any) -> int:
    """Show the output of programs

    NAME is a stack, a service, a replica or the ID of a task. The default is every service. On a
    terminal, the default is the last 100 lines of each replica; `--tail all` shows the rest. Both
    of a program's streams are printed on standard output.
    """
    has_tail = (
        click.get_current_context().get_parameter_source("tail") is not ParameterSource.DEFAULT
    )
    if is_terminal() and not (has_tail or flags["since"] or flags["until"]):
        flags["tail"] = "100"  # a job that runs every minute soon has thousands of logs
    return await show_logs(control, ["program", "service", "task"], names, **flags)
