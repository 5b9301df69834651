"""The state of a canary update, which replaces some replicas and waits to be promoted.

The service's spec is the new one, and its previous spec is the one that the other replicas keep.
Its update status stays PAUSED throughout, so a manager that knows nothing of canaries replaces no
task. The progress of the canary replicas has a separate status in `Service.canary`.
"""

from swarmd import api
from swarmd.api.conditions import UpdateCondition
from swarmd.errors import FailedPreconditionError
from swarmd.rules.display.words import counted
from swarmd.rules.releases import revisions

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
