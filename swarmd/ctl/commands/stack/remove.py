"""The `swarmctl stack remove` command."""

from typing import Any

import click

from swarmd.api.lifecycle.dependencies import dependents_first
from swarmd.command_line.timeouts import OPTIONAL_TIMEOUT
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_stack_objects
from swarmd.ctl.commands.data import delete_stack_data
from swarmd.ctl.commands.stack.deploy import (
    KINDS,
    Reporter,
    remove,
)
from swarmd.ctl.rollout.stopped_tasks import wait_for_tasks_to_stop
from swarmd.errors import SwarmError


@click.command("remove", cls=SwarmCommand)
@click.argument("names", metavar="STACK...", nargs=-1, required=True)
@click.option(
    "-d",
    "--detach/--no-detach",
    default=True,
    help="Do not wait for tasks to stop (the default; use --detach=false to wait)",
)
@click.option(
    "--delete-data", is_flag=True, help="Also delete all copies of their data directories"
)
@OPTIONAL_TIMEOUT
@with_control
async def remove_command(
    control: Control,
    names: tuple[str, ...],
    *,
    detach: bool,
    delete_data: bool,
    timeout_seconds: float | None,
) -> int:
    """Remove stacks with their services, secrets, configs and networks"""
    status = 0
    detach = detach and timeout_seconds is None and not delete_data  # both imply waiting
    for name in names:
        if not any((objects := await list_stack(control, name)).values()):
            click.echo(f"Nothing found in stack: {name}", err=True)
        failed = await remove_objects(control, objects, click.echo, timeout_seconds, detach=detach)
        status |= failed or (delete_data and await delete_stack_data(control, name))
    return status


async def list_stack(control: Control, name: str) -> dict[str, dict[str, Any]]:
    """Return a stack's objects by kind and name."""
    return {kind: await list_stack_objects(control, kind, name) for kind in KINDS}


async def remove_objects(
    control: Control,
    objects: dict[str, dict[str, Any]],
    report: Reporter,
    timeout_seconds: float | None,
    *,
    detach: bool,
) -> int:
    """Remove services before their dependencies, and then the rest. Return the exit status."""
    status = 0
    for batch in dependents_first(objects.pop("service")):
        for service in batch:
            status |= await _try_remove(control, "service", service, report)
        if not detach:
            service_ids = [service.id for service in batch]
            status |= await wait_for_tasks_to_stop(control, service_ids, timeout_seconds)
    for kind, by_name in objects.items():
        for _, obj in sorted(by_name.items()):
            status |= await _try_remove(control, kind, obj, report)
    return status


async def _try_remove(control: Control, kind: str, obj: Any, report: Reporter) -> int:
    """Remove an object and return an exit status, so that a failure does not stop the caller."""
    try:
        await remove(control, kind, obj, report)
    except SwarmError as error:
        click.echo(str(error), err=True)
        return 1
    return 0
