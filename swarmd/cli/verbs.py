"""`swarmd start`, `stop` and `restart`, which apply to programs, or without a name to the node."""

# ruff: noqa: PLC0415 - the commands for programs must not load supervisor

from pathlib import Path
from typing import Any, NoReturn

import click

from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION, reject_flags
from swarmd.cli.options import is_explicit, node_options
from swarmd.cli.time_limits import timeout_option
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.daily import operations
from swarmd.ctl.json_client import names_argument


class _StartCommand(operations.StartCommand):
    def shown_params(self) -> list[click.Parameter]:
        """Leave the long list of node options to `swarmd run --help`."""
        shown = ("config", "state_dir", "forget_options", "timeout")
        return [item for item in self.params if item.name in shown]


@click.command(
    cls=_StartCommand,
    examples="""
    swarmd start site -- npm start
    swarmd start site --env-file .env -- npm start
    swarmd start all
    swarmd start
    """,
)
@names_argument("[NAME]... [-- COMMAND...]")
@node_options
@click.option("--forget-options", is_flag=True, help="Discard the options saved by earlier starts.")
@timeout_option(60, "it has started (with a name, the default is no limit)")
@click.pass_context
def start(ctx: click.Context, /, names: tuple[str, ...], **values: Any) -> None:
    """Start programs, keep a command running, or start swarmd

    NAME is a stack, a service, a replica or `all`.

    A command runs on this server, in this directory and as this user. It gets this shell's PATH,
    and no other variable. To change the program, repeat this with another command or more options.

    Without a name, this starts the node under supervisord, or in its systemd unit if that is
    installed. It then accepts the options of `swarmd run`, and saves them for later starts.
    """
    if names or ctx.meta.get(operations.PROGRAM_LINE):
        _run(ctx, names)
    from swarmd.cli import service

    service.start(ctx, **values)


@click.command(cls=SwarmCommand, examples="swarmd stop worker\nswarmd stop --tasks")
@names_argument()
@CONFIG_OPTION
@STATE_DIR_OPTION
@click.option("--tasks", is_flag=True, help="Without a name, also stop this node's programs.")
@timeout_option(60, "it has stopped (with a name or --tasks, the default is no limit)")
@click.pass_context
def stop(
    ctx: click.Context,
    /,
    names: tuple[str, ...],
    state_dir: Path,
    tasks: bool,
    timeout: float,
    **_: Any,
) -> None:
    """Stop programs until you start them again, or stop swarmd

    NAME is a stack, a service, a replica or `all`. Programs stop before their dependencies.

    Without a name, this stops the node. Its programs keep running unless you add --tasks, but
    nothing restarts them until the node starts again.
    """
    if names:
        _run(ctx, names)
    from swarmd.cli import service

    service.stop(state_dir, timeout, tasks=tasks)


@click.command(cls=SwarmCommand, examples="swarmd restart web\nswarmd restart web.2")
@names_argument()
@CONFIG_OPTION
@STATE_DIR_OPTION
@timeout_option(60, "it has restarted (with a name, the default is no limit)")
@click.pass_context
def restart(ctx: click.Context, /, names: tuple[str, ...], **values: Any) -> None:
    """Restart programs, or restart swarmd

    NAME is a stack, a service, a replica or `all`. A stopped program that you name starts, and a
    job that you name runs. If that job is stopped, its schedule also resumes.

    Without a name, the node restarts with its saved options and with the version of this command,
    which completes an upgrade. Its programs keep running.
    """
    if names:
        _run(ctx, names)
    from swarmd.cli import service

    service.restart(**values)


def _run(ctx: click.Context, names: tuple[str, ...]) -> NoReturn:
    reject_flags(
        ctx, ctx.params.keys() - {"timeout"}, "applies to swarmd itself: omit it or the name"
    )
    timeout = ctx.params["timeout"] if is_explicit(ctx, "timeout") else None
    operations.run(str(ctx.command.name), names, timeout)
