"""Wait for services that were scaled or started, which does not resume a paused update."""

from collections.abc import Collection

from swarmd import api
from swarmd.api import services
from swarmd.api.lifecycle import moves
from swarmd.api.releases import canaries
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_tasks

Slots = Collection[int | str]


async def find_failed_slots(control: Control, service: api.Service) -> Slots | None:
    """Return the slots that a paused update has reached, or None if no update is paused."""
    if services.is_job(service) or not services.update_paused(canaries.as_update(service)):
        return None
    current = await list_tasks(control, service_ids=[service.id])
    return {moves.slot_of(task) for task in current if _has_new_version(service, task)}


def _has_new_version(service: api.Service, task: api.Task) -> bool:
    return task.spec_version == service.spec_version and task.desired_state != api.TaskState.REMOVE
