"""Helpers for a service's mode and update status.

The mode predicates accept None for a deleted service, and return False for it.
"""

from typing import Final

from swarmd import api
from swarmd.api.conditions import UpdateCondition

_State = api.UpdateStatus.UpdateState
_PAUSED: Final = frozenset({_State.PAUSED, _State.ROLLBACK_PAUSED})
_COMPLETED: Final = frozenset({_State.COMPLETED, _State.ROLLBACK_COMPLETED})
_IN_PROGRESS: Final = frozenset({_State.UPDATING, _State.ROLLBACK_STARTED})

MAX_TASKS: Final = 100_000
"""The maximum number of tasks per service, which is the largest size that was benchmarked."""


def mode(service: api.Service | None) -> str:
    """Return replicated, global, replicated_job or global_job, or "" if there is no mode."""
    return "" if service is None else service.spec.WhichOneof("mode") or ""


def is_replicated(service: api.Service | None) -> bool:
    return mode(service) == "replicated"


def is_global(service: api.Service | None) -> bool:
    return mode(service) == "global"


def is_replicated_job(service: api.Service | None) -> bool:
    return mode(service) == "replicated_job"


def is_global_job(service: api.Service | None) -> bool:
    return mode(service) == "global_job"


def is_job(service: api.Service | None) -> bool:
    """Return whether the service's tasks run to completion once per iteration."""
    return mode(service) in ("replicated_job", "global_job")


def is_per_node(service: api.Service | None) -> bool:
    """Return whether the service has one task per node, bound to that node at creation."""
    return mode(service) in ("global", "global_job")


def job_iteration(service: api.Service) -> int:
    """Return the job's current iteration, starting at 0."""
    return service.job_status.job_iteration.index


def update_paused(service: api.Service) -> bool:
    """Return whether an update or rollback is paused."""
    return service.update_status.state in _PAUSED


def update_in_progress(service: api.Service) -> bool:
    """Return whether an update or rollback is in progress, possibly from a previous leader."""
    return service.update_status.state in _IN_PROGRESS


def monitoring_step(service: api.Service) -> str:
    """Return the update's monitoring step, such as "watching web.1 for 5 s", or "" if none."""
    detail = UpdateCondition.MONITORING.detail(service.update_status)
    return f"watching {detail}" if detail and update_in_progress(service) else ""


def update_completed(service: api.Service) -> bool:
    """Return whether the last update or rollback completed."""
    return service.update_status.state in _COMPLETED


def rolling_back(service: api.Service) -> bool:
    return service.update_status.state == _State.ROLLBACK_STARTED


def rollback_ended(service: api.Service) -> bool:
    """Return whether the last change was a rollback that has completed or is paused."""
    return service.update_status.state in (_State.ROLLBACK_COMPLETED, _State.ROLLBACK_PAUSED)


def needs_allocation(service: api.Service) -> bool:
    """Return whether the service's tasks stay NEW until ports or networks are allocated."""
    ports = service.spec.endpoint.ports or service.endpoint.ports
    return bool(ports or service.spec.task.networks or service.spec.networks)


def updates_all_at_once(service: api.Service) -> bool:
    """Return whether the current update ignores the spec's parallelism and delay."""
    is_current = 0 < service.all_at_once_version == service.spec_version.index
    return is_current and not rolling_back(service)


def restarts_routinely(service: api.Service) -> bool:
    """Return whether the current update only restarts a release that was working."""
    is_current = 0 < service.routine_restart_version == service.spec_version.index
    return is_current and service.update_status.state in (_State.UNKNOWN, _State.UPDATING)


def next_spec_version(service: api.Service) -> int:
    """Return the version for a new spec, which is the service's own version unless that is taken.

    It is taken if the last transaction wrote the service before it changed the spec.
    """
    return max(service.meta.version.index, service.spec_version.index + 1)
