"""The `swarmctl service rebalance` command."""

import click

from swarmd.api.protos.maintenance_pb2 import RebalanceRequest, RebalanceResponse
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import NameCache, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.timeouts import OPTIONAL_TIMEOUT
from swarmd.ctl.completion import complete_names
from swarmd.ctl.output import task_changes
from swarmd.ctl.output.render import echo_untrusted, to_json
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.moves import follow_changes


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service rebalance web
    swarmctl service rebalance --all --dry-run
    """,
)
@click.argument("names", metavar="[SERVICE]...", nargs=-1, shell_complete=complete_names("service"))
@click.option("-a", "--all", "all_services", is_flag=True, help="Rebalance all services")
@click.option("--dry-run", is_flag=True, help="Show the moves without making them")
@click.option("-d", "--detach", is_flag=True, help="Do not wait for the tasks to move")
@OPTIONAL_TIMEOUT
@task_changes.format_option
@with_control
async def rebalance(
    control: Control,
    names: tuple[str, ...],
    *,
    all_services: bool,
    dry_run: bool,
    detach: bool,
    timeout_seconds: float | None,
    output_format: str,
) -> int:
    """Spread the tasks of services evenly over the nodes

    As few tasks as possible move, following each service's update settings. Pinned replicas never
    move. The command fails if a task could not move, or if a service named as an argument was
    skipped.
    """
    if bool(names) == all_services:
        raise click.UsageError("specify either services or --all")
    service_ids = [(await resolve(control, "service", name)).id for name in names]
    request = RebalanceRequest(service_ids=service_ids, dry_run=dry_run)
    response: RebalanceResponse = await control.maintenance.Rebalance(request)
    rows = task_changes.to_rows(response.moves, await NameCache(control).by_id("node"))
    skipped = dict(sorted(response.skipped.items()))
    if output_format == "json":
        echo_untrusted(to_json({"Changes": rows, "Skipped": skipped}, indent=2))
    elif rows:
        task_changes.show_rows(rows, with_reasons=any(row["Reason"] for row in rows))
    elif not (names and skipped):
        click.echo("No task needs to move", err=True)
    for name, reason in skipped.items():
        click.echo(printable(f"{name} is skipped: {reason}"), err=True)
    if rows and not (dry_run or detach):
        await follow_changes(control, response.moves, timeout_seconds)
    return 1 if names and skipped else 0
