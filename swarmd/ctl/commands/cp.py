"""The `swarmctl cp` command."""

import os

import click

from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.exec_targets import find_task, invoking_user
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.errors import SwarmError


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl cp web.1:/var/tmp/heap.dump .
    swarmctl cp ./fixtures web:/srv/app
    """,
)
@click.option("-u", "--user", metavar="USER[:GROUP]", default="", help="Access files as this user")
@click.argument("source", metavar="[TASK:]SOURCE", type=click.Path(readable=False))
@click.argument("destination", metavar="[TASK:]DESTINATION", type=click.Path(readable=False))
@with_control
async def cp(control: Control, source: str, destination: str, *, user: str) -> None:
    """Copy files and directories to or from a task

    TASK is a service, a replica such as web.2, or a task ID. Its files are accessed with the
    permissions of its user, and relative paths start at its working directory.
    """
    from swarmd.ctl.client.copying import Transfer  # noqa: PLC0415 - deferred for startup time
    from swarmd.rpc.exec_calls import start_command  # noqa: PLC0415
    from swarmd.system.files.archives import ArchiveError  # noqa: PLC0415

    from_task, source = split_argument(source)
    to_task, destination = split_argument(destination)
    if bool(from_task) == bool(to_task):
        raise click.UsageError(
            "Exactly one path must be in a task, as in web:/path. Start a local path with ./ if it"
            " contains a colon."
        )
    if to_task and not os.path.lexists(source):  # noqa: ASYNC240 - nothing else is running
        raise SwarmError(f"cannot read {source}: No such file or directory")
    task = await find_task(control, from_task or to_task)
    request = ExecRequest(
        task_id=task.id,
        download_path=source if from_task else "",
        upload_path=destination if to_task else "",
        stdin=bool(to_task),
        user=user,
        on_behalf_of=invoking_user(),
    )
    async with start_command(control.channel, task.node_id, request) as command:
        transfer = Transfer(command, display_name(task))
        try:
            await (transfer.download if from_task else transfer.upload)(source, destination)
        except ArchiveError as error:
            raise SwarmError(str(error)) from error


def split_argument(argument: str) -> tuple[str, str]:
    """Return the task and the path. The task is empty for a local path."""
    task, colon, path = argument.partition(":")
    if argument in ("", "-"):
        raise click.UsageError(
            "A path is required. For standard input or output, run tar or cat with `swarmd exec`."
        )
    if not (colon and task) or "/" in task:
        return "", argument
    return task, path or "."
