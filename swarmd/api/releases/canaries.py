"""The state of a canary update, which replaces some replicas and waits to be promoted.

The service's spec is the new one, and its previous spec is the one that the other replicas keep.
Its update status stays PAUSED throughout, so a manager that knows nothing of canaries replaces no
task. The progress of the canary replicas has a separate status in `Service.canary`.
"""

from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.api import defaults, tasks
from swarmd.api.conditions import UpdateCondition
from swarmd.api.display.words import counted
from swarmd.api.lifecycle import restarts, stopping
from swarmd.api.releases import revisions
from swarmd.errors import FailedPreconditionError

FEATURE: Final = "service.canary"
_CRASH_LOOP_RESTARTS: Final = 3
_State = api.UpdateStatus.UpdateState


def is_active(service: api.Service) -> bool:
    """Return whether a canary update has been started, and neither promoted nor rolled back."""
    return service.HasField("canary") and service.canary.spec_version == service.spec_version


def is_healthy(service: api.Service) -> bool:
    """Return whether a canary update is active and has not failed."""
    return is_active(service) and service.canary.status.state != _State.PAUSED


def is_ready(service: api.Service) -> bool:
    """Return whether the canary replicas have run for the monitor period."""
    return is_active(service) and service.canary.status.state == _State.COMPLETED


def find_problem(service: api.Service, service_tasks: Iterable[api.Task], now: float) -> str:
    """Return why a canary that has passed its monitor period is not running now, or ""."""
    if not is_ready(service):
        return ""
    if stopping.is_stopped(service.spec):
        return "the service is stopped"
    keys: list[int | str] = [*service.canary.slots, *service.canary.node_ids]
    slots: dict[int | str, list[api.Task]] = {key: [] for key in keys}
    for task in sorted(service_tasks, key=tasks.created):
        if task.spec_version == service.spec_version and task.desired_state < api.TaskState.REMOVE:
            slots.get(task.slot or task.node_id, []).append(task)
    for key, slot in slots.items():
        if problem := _find_slot_problem(service, slot, now):
            return f"{service.spec.annotations.name}.{key} {problem}"
    return ""


def _find_slot_problem(service: api.Service, slot: list[api.Task], now: float) -> str:
    current = [task for task in slot if tasks.is_wanted(task)] or slot[-1:]
    if not current:
        return "has no task"
    task = max(current, key=tasks.is_running)
    if task.status.state == api.TaskState.COMPLETE and not tasks.is_wanted(task):
        return ""  # its restart policy lets it exit
    count = restarts.attempts_used(task)
    seconds = defaults.monitor(service.spec.update) if count else 0.0
    if count >= _CRASH_LOOP_RESTARTS:
        seconds = max(seconds, restarts.STABLE_SECONDS)
    is_up = tasks.is_serving(task)
    if is_up and abs(now - tasks.since(task)) >= seconds:  # the clock may have been set back
        return ""
    error = next((other.status.err for other in reversed(slot) if other.status.err), "")
    state = f"has run for less than {seconds:g} s" if is_up else "is not running"
    history = f" after {counted(count, 'restart')}" if count else ""
    return f"{state}{history}{f': {error}' if error else ''}"


def describe(service: api.Service, service_tasks: Iterable[api.Task], now: float) -> str:
    """Return the update status message, corrected for the present state of the canary replicas."""
    problem = find_problem(service, service_tasks, now)
    return f"canary not ready: {problem}" if problem else service.update_status.message


def includes(service: api.Service, replica: int | str) -> bool:
    """Return whether a slot number, or the node ID of a global service, is a canary."""
    canary = service.canary
    return replica in (canary.node_ids if isinstance(replica, str) else canary.slots)


def excludes(service: api.Service, task: api.Task) -> bool:
    """Return whether the task belongs to a replica that must keep the previous spec."""
    return is_active(service) and not includes(service, task.slot or task.node_id)


def only_scales(service: api.Service, spec: api.ServiceSpec) -> bool:
    """Return whether an update leaves the active canary as it is.

    Raises FailedPreconditionError if the update would bring the canary's changes to all replicas.
    Returning to the spec of the other replicas ends the canary.
    """
    if not is_active(service):
        return False
    restarts = spec.task.force_update != service.spec.task.force_update
    if revisions.is_same(spec, service.spec) and not restarts:
        return True
    if revisions.is_same(spec, service.previous_spec):
        return False
    name = service.spec.annotations.name
    raise FailedPreconditionError(
        f"service {name} has a canary update: run `swarmctl service promote {name}` or"
        f" `swarmctl service rollback {name}` first"
    )


def as_update(service: api.Service) -> api.Service:
    """Return the service as the updater sees it, with the status of its canary replicas."""
    if not is_active(service):
        return service
    view = api.Service()
    view.CopyFrom(service)
    view.update_status.CopyFrom(service.canary.status)
    return view


def as_before(service: api.Service) -> api.Service:
    """Return the service with the spec that the other replicas keep."""
    return api.Service(
        id=service.id, spec=service.previous_spec, spec_version=service.previous_spec_version
    )


def publish_status(service: api.Service) -> None:
    """Describe the canary's progress in the update status, which all clients display."""
    canary, status = service.canary, service.update_status
    replicas = counted(len(canary.slots) + len(canary.node_ids), "replica")
    status.Clear()
    status.state = _State.PAUSED
    status.started_at.CopyFrom(canary.status.started_at)
    if canary.status.state == _State.PAUSED:
        status.message = f"canary failed{UpdateCondition.PAUSED.detail(canary.status)}"
    elif canary.status.state == _State.COMPLETED:
        status.message = f"canary running on {replicas}, waiting for promotion"
    else:
        status.message = f"canary starting on {replicas}"
