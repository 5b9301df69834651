"""Start and follow the transfers of `swarmctl network move` and `swarmctl node convert`."""

from collections.abc import Callable
from typing import Any

import click

from swarmd.api.protos.maintenance_pb2 import TransferRequest, TransferResponse
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import NameCache
from swarmd.ctl.command_line.timeouts import OPTIONAL_TIMEOUT
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output import task_changes
from swarmd.ctl.output.table import printable
from swarmd.errors import FailedPreconditionError


def options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that both commands have."""
    dry_run = click.option("--dry-run", is_flag=True, help="Show the changes without making them")
    force = click.option("-f", "--force", is_flag=True, help="Proceed despite the reported risks")
    return dry_run(force(OPTIONAL_TIMEOUT(command)))


async def start(control: Control, request: TransferRequest) -> TransferResponse:
    """Send the request and show its effect. Raise an error if the manager found risks."""
    response: TransferResponse = await control.maintenance.Transfer(request)
    if rows := task_changes.to_rows(response.changes, await NameCache(control).by_id("node")):
        task_changes.show_rows(rows, with_reasons=False)
    elif not response.risks:
        click.echo("No task needs to be replaced", err=True)
    risks = [printable(risk) for risk in response.risks]
    if risks and not request.force:
        summary = "nothing was changed. Resolve these risks, or accept them with --force:"
        raise FailedPreconditionError("\n  ".join([summary, *risks]))
    for risk in risks:
        warn(risk)
    return response
