"""The `swarmctl service resume` command."""

import click

from swarmd.api.protos.governor_pb2 import ResumeServiceRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.completion import name_arguments
from swarmd.rules.display.words import counted


@click.command(
    cls=SwarmCommand,
    examples="swarmctl service resume web",
)
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@with_control
async def resume(control: Control, names: tuple[str, ...]) -> None:
    """Start tasks that wait for a restart delay

    Restarts are delayed if a replica fails repeatedly, or if all replicas fail in the same way.
    Updating the service also resets the delay.
    """
    for name in names:
        service = await resolve(control, "service", name)
        request = ResumeServiceRequest(service_id=service.id)
        response = await control.governor.ResumeService(request)
        count = f"{counted(response.started, 'task')} started"
        click.echo(
            f"{service.spec.annotations.name}: {'resumed, ' if response.was_held else ''}{count}"
        )
