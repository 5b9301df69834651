"""The `swarmctl alert` commands."""

from typing import Final

import click

from swarmd.api.protos.alerts_pb2 import ListAlertsRequest, TestAlertRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import format_age
from swarmd.ctl.output.table import printable_text
from swarmd.rules.display.words import counted

_COLUMNS: Final = {"Time": "TIME", "Event": "EVENT", "Message": "MESSAGE"}


@click.group(cls=AliasedGroup)
def alert() -> None:
    """List and test alerts

    To configure alerts, run `swarmctl cluster update` with --alert-webhook or --alert-command.
    """


@alert.command()
@list_format_option
@with_control
async def ls(control: Control, output_format: str) -> None:
    """List the latest alerts about each service and node, and report delivery problems"""
    response = await control.alerts.ListAlerts(ListAlertsRequest())
    rows = [
        {"Time": format_age(item.at), "Event": item.event, "Message": item.message}
        for item in response.alerts
    ]
    show_list(output_format, _COLUMNS, rows, objects=response.alerts)
    if not response.targets:
        click.echo("Alerts are off: see `swarmctl alert --help`.", err=True)
    for target in response.targets:
        if target.error:
            problem = f"{printable_text(target.error)} ({counted(target.queued, 'alert')} queued)"
            warn(f"the {target.name} failed: {problem}")


@alert.command("test")
@with_control
async def send_test(control: Control) -> int:
    """Send a test alert from the leader

    If a target does not accept the alert, the command shows the reason and exits with status 1.
    """
    response = await control.alerts.TestAlert(TestAlertRequest())
    for target in response.targets:
        result = f"failed: {printable_text(target.error)}" if target.error else "delivered"
        click.echo(f"{target.name}: {result}", err=bool(target.error))
    return int(any(target.error for target in response.targets))
