"""Remove services and the other objects of their stacks from the client."""

from typing import Any

import click

from swarmd.api.lifecycle.dependencies import dependents_first
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.objects import Reporter, remove
from swarmd.ctl.swarmkit.stopped_tasks import wait_for_tasks_to_stop
from swarmd.errors import SwarmError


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
