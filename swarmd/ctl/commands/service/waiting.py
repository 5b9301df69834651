"""The wait that ends `service create`, `update`, `scale`, `rollback`, `promote` and `run`."""

import asyncio
from collections.abc import Sequence

import click

from swarmd.api.protos.deployments_pb2 import AwaitChangesRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.deployments import start_operation
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout import service_changes
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.service_changes import Change
from swarmd.errors import ExitStatus
from swarmd.rpc.lists import if_supported
from swarmd.rules.display.outcomes import describe_not_awaited
from swarmd.rules.program_names import name_of


async def wait_for(
    control: Control, changes: Sequence[Change], options: Options, done: str = ""
) -> int | None:
    """Return the exit status, or None if the leader refuses to await the changes.

    `done`, such as "Updated", begins the line that reports a success.
    """
    if options.detach or not changes:
        return 0
    request = AwaitChangesRequest(changes=changes)
    names = " ".join(name_of(change.service) for change in changes)
    try:
        operation = await if_supported(start_operation(control, request, options.timeout_seconds))
        if operation is None:
            warn(printable(describe_not_awaited(names)))
            return None
        return await service_changes.follow(control, operation, options, done)
    except asyncio.CancelledError:  # Ctrl+C stops the client only
        click.echo(f"Continuing in the background; see swarmctl service ps {names}", err=True)
        return ExitStatus.INTERRUPTED
