"""The `swarmctl cluster resume` command."""

import click

from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.errors import UnimplementedError
from swarmd.rpc.lists import get_status_name


@click.command(cls=SwarmCommand, examples="swarmctl cluster resume")
@with_control
async def resume(control: Control) -> None:
    """Resume rescheduling after a mass failure

    If many nodes are lost at once, their tasks are not replaced until the nodes return or a
    timeout passes. This command replaces them now.
    """
    from swarmd.api.protos.node_loss_pb2 import ResumeReschedulingRequest  # noqa: PLC0415

    try:
        response = await control.node_loss.ResumeRescheduling(ResumeReschedulingRequest())
    except Exception as error:
        if get_status_name(error) != "UNIMPLEMENTED":
            raise
        message = "this manager never pauses rescheduling: that needs swarmd 0.3.0 or newer"
        raise UnimplementedError(message) from error
    click.echo("Rescheduling resumed" if response.was_paused else "Rescheduling is not paused")
