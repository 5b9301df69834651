"""The `swarmctl exec` command."""

import os
import sys
from contextlib import AsyncExitStack

import click

from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.ctl import json_client
from swarmd.ctl.client import programs
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.exec_targets import find_task, invoking_user, one_off_task
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.stdio import is_null
from swarmd.ctl.completion import complete_names
from swarmd.rules.runtime import exec_requests


@click.command(
    "exec",
    cls=SwarmCommand,
    context_settings={"allow_interspersed_args": False},
    examples="""
    swarmctl exec web nginx -t
    swarmctl exec web.2 sh
    swarmctl exec db psql < dump.sql
    swarmctl exec --one-off web ./manage.py migrate
    """,
)
@click.option("-i", "--interactive", is_flag=True, help="Connect standard input to the command")
@click.option("-t", "--tty", is_flag=True, help="Allocate a terminal")
@click.option("-d", "--detach", is_flag=True, help="Run the command in the background")
@click.option("-u", "--user", metavar="USER[:GROUP]", default="", help="Run as this user")
@click.option("-w", "--workdir", metavar="PATH", default="", help="Working directory")
@click.option(
    "-e",
    "--env",
    metavar="NAME[=VALUE]",
    multiple=True,
    help="Set an environment variable; without a value, copy it from this shell",
)
@click.option("--one-off", is_flag=True, help="Run in a temporary task instead of a replica")
@click.option(
    "--node",
    metavar="NODE",
    default="",
    shell_complete=complete_names("node"),
    help="Node for the temporary task of --one-off",
)
@click.argument("target", metavar="NAME", shell_complete=json_client.complete_names)
@click.argument("command", metavar="COMMAND [ARG]...", nargs=-1, required=True)
@with_control
async def exec_command(
    control: Control,
    target: str,
    command: tuple[str, ...],
    *,
    interactive: bool,
    tty: bool,
    detach: bool,
    user: str,
    workdir: str,
    env: tuple[str, ...],
    one_off: bool,
    node: str,
) -> int:
    """Run a command in a program's environment

    NAME is a service, a replica or the ID of a task. For a service, the first running replica is
    used. The command has its user, variables, secrets, DNS and limits, and sets the exit status.

    If the input and output are a terminal, the default is -it. If the input is a pipe or a file, it
    is -i.
    """
    from swarmd.ctl.client import terminal  # noqa: PLC0415 - deferred for startup time
    from swarmd.rpc.exec_calls import start_command  # noqa: PLC0415

    if command[0] == "--":
        command = command[1:]
    if not command or command[0].startswith("-"):
        raise click.UsageError("Expected a command after the service; options go before it.")
    if node and not one_off:
        raise click.UsageError("--node requires --one-off.")
    if detach and (one_off or interactive or tty):
        raise click.UsageError("--detach cannot be combined with --one-off, -i or -t.")
    if not (detach or interactive or tty) and terminal.has_user():
        interactive, tty = True, os.isatty(terminal.STDERR)  # a terminal would merge the streams
    is_redirected = not (os.isatty(terminal.STDIN) or is_null(sys.stdin))
    interactive = interactive or (is_redirected and not (detach or tty))
    if tty and interactive and not os.isatty(terminal.STDIN):
        raise click.UsageError("Standard input is not a terminal: use -i without -t.")
    request = ExecRequest(
        command=command,
        user=user,
        directory=workdir,
        env=_expand_variables(env),
        stdin=interactive,
        terminal=terminal.terminal_size() if tty else None,
        detach=detach,
        on_behalf_of=invoking_user(),
    )
    exec_requests.check(request)
    if match := await programs.find(control, target):
        names = [service.spec.annotations.name for service in match.services]
        if names[1:]:
            raise click.ClickException(f"{target} is a stack: name one of {', '.join(names)}")
        target = names[0] if match.is_stack else match.name
    async with AsyncExitStack() as stack:
        if one_off:
            task = await stack.enter_async_context(one_off_task(control, target, node))
        else:
            task = await find_task(control, target)
        request.task_id = task.id
        async with start_command(control.channel, task.node_id, request) as running:
            return await terminal.attach(running, request)


def _expand_variables(entries: tuple[str, ...]) -> list[str]:
    """Give each bare name its local value. As in Docker, a name that is not set is ignored."""
    return [
        entry if "=" in entry else f"{entry}={os.environ[entry]}"
        for entry in entries
        if "=" in entry or entry in os.environ
    ]
