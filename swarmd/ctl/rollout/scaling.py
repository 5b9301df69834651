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


def without_slots(
    service: api.Service, service_tasks: list[api.Task], slots: Slots
) -> tuple[api.Service, list[api.Task]]:
    """Return a paused service and its tasks as if the update had not reached `slots`.

    They are returned unchanged if no other replica remains.
    """
    kept = [task for task in service_tasks if task.desired_state != api.TaskState.REMOVE]
    excluded = {moves.slot_of(task) for task in kept}.intersection(slots)
    others = [task for task in kept if moves.slot_of(task) not in excluded]
    is_replicated = services.is_replicated(service)
    has_others = service.spec.replicated.replicas > len(excluded) if is_replicated else bool(others)
    if not services.update_paused(service) or (excluded and not has_others):
        return service, service_tasks
    view = api.Service()
    view.CopyFrom(service)
    view.ClearField("update_status")
    if others:
        view.spec_version.index = max(task.spec_version.index for task in others)
    if is_replicated:
        view.spec.replicated.replicas -= len(excluded)
    return view, others


def describe_pause(service: api.Service, view: api.Service) -> str:
    """Return a warning that the update is still paused. `view` is from `without_slots`."""
    name = service.spec.annotations.name
    is_update = service.update_status.state == api.UpdateStatus.UpdateState.PAUSED
    resume = "promote" if canaries.is_active(service) else "update"
    text = f"the {'update' if is_update else 'rollback'} of {name} is still paused"
    if view.spec_version != service.spec_version:
        text += ", so new replicas run the previous version"
    text += f": resume it with `swarmctl service {resume} --force {name}`"
    return f"{text}, or undo it with `swarmctl service rollback {name}`" if is_update else text


def _has_new_version(service: api.Service, task: api.Task) -> bool:
    return task.spec_version == service.spec_version and task.desired_state != api.TaskState.REMOVE
