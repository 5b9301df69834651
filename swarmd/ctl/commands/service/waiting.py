"""The wait that ends `service create`, `update`, `scale`, `rollback`, `promote` and `run`."""

import asyncio
from collections.abc import Sequence

import click

from swarmd.api.program_names import name_of
from swarmd.api.protos.deployments_pb2 import AwaitChangesRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.deployments import start_operation
from swarmd.ctl.rollout import service_changes
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.service_changes import Change
from swarmd.errors import ExitStatus


async def wait_for(
    control: Control, changes: Sequence[Change], options: Options, done: str = ""
) -> int:
    """Return the exit status. `done`, such as "Updated", begins the line that reports a success."""
    if options.detach or not changes:
        return 0
    request = AwaitChangesRequest(changes=changes)
    try:
        if operation := await start_operation(control, request, options.timeout_seconds):
            return await service_changes.follow(control, operation, options, done)
        from swarmd.ctl.swarmkit import older_changes  # noqa: PLC0415 - deferred for startup time

        return await older_changes.wait_for(control, changes, options, done)
    except asyncio.CancelledError:  # Ctrl+C stops the client only
        names = " ".join(name_of(change.service) for change in changes)
        click.echo(f"Continuing in the background; see swarmctl service ps {names}", err=True)
        return ExitStatus.INTERRUPTED
