"""`swarmd logs`: the output of programs, or without a name the node's log."""

import sys
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from swarmd.cli import node_log
from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION, reject_flags
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.daily.logs import logs as program_logs
from swarmd.ctl.json_client import names_argument
from swarmd.ctl.logs.streaming import logs_options
from swarmd.ctl.output.render import is_terminal
from swarmd.ipc.subprocesses import STOP_ORDER

_NODE_LINES: Final = 100


@click.command(cls=SwarmCommand, examples="swarmd logs -f web\nswarmd logs --since 03:00 shop")
@names_argument()
@logs_options
@click.option(
    "--worker",
    type=click.Choice(("swarmd", *sorted(STOP_ORDER))),
    help="Without a name, show only the lines of this process",
)
@CONFIG_OPTION
@STATE_DIR_OPTION
@click.pass_context
def logs(ctx: click.Context, /, state_dir: Path, worker: str | None, **flags: Any) -> None:
    """Show the output of programs, or the log of swarmd

    NAME is a stack, a service, a replica or `all`. On a terminal, the default is the last 100 lines
    of each replica. Without a name, it is the last 100 lines of the node's own log.
    """
    if flags["names"]:
        reject_flags(ctx, ["worker"], "applies to swarmd itself: omit it or the name")
        assert program_logs.callback is not None
        program_logs.callback(**flags)
        return
    reject_flags(ctx, flags.keys() - {"follow", "tail"}, "needs the name of a program")
    if ctx.get_parameter_source("tail") is ParameterSource.DEFAULT:
        flags["tail"] = _NODE_LINES
    text = sys.maxsize if flags["tail"] == "all" else flags["tail"]
    count = click.IntRange(min=0)(text, None, ctx)
    if flags["follow"]:
        _mention_programs()
    node_log.show(state_dir, count, worker, follow=flags["follow"])
    _mention_programs()


def _mention_programs() -> None:
    if is_terminal():
        click.echo("This is the log of swarmd. For your programs, run `swarmd logs all`.", err=True)
