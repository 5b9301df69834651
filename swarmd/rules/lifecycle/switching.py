"""The spec changes of the `stop` and `start` commands, which must not repeat a migration.

A migration is a job, or a service that `is_awaited` by another one until it has completed.
"""

from collections.abc import Collection

from swarmd import api
from swarmd.api import services, tasks
from swarmd.rules.jobs import outcomes, runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.settings import options


def to_stop(
    service: api.Service, service_tasks: Collection[api.Task], *, is_awaited: bool
) -> api.ServiceSpec | None:
    """Return the stopped spec, or None if the service is stopped or will never run by itself."""
    has_finished = _is_finished_job(service, service_tasks) or (
        is_awaited and _has_completed(service, service_tasks)
    )
    if has_finished and not options.of_service(service.spec).run_at_boot:
        return None  # starting it would run it again
    return None if stopping.is_stopped(service.spec) else stopping.stopped(service.spec)


def describe_completed(service: api.Service) -> str:
    """Return the text that follows the name of a service for which `to_start` has no spec."""
    return f"has already completed: `swarmd restart {service.spec.annotations.name}` runs it again"


def to_start(
    service: api.Service,
    service_tasks: Collection[api.Task],
    *,
    is_awaited: bool,
    is_named: bool = False,
) -> api.ServiceSpec | None:
    """Return the spec with which the service runs, or None for a completed migration.

    A service that `is_named` gets at least one replica, and runs again if it would at boot.
    """
    if stopping.is_off(service.spec):
        spec = stopping.started(service.spec)
        if is_named and stopping.is_off(spec):
            spec.replicated.replicas = 1
        return spec
    if (is_awaited or services.is_job(service)) and _has_completed(service, service_tasks):
        repeats = services.is_job(service) and options.of_service(service.spec).run_at_boot
        return forced(service.spec) if is_named and repeats else None
    is_retried = (is_named or is_awaited) and _is_finished_job(service, service_tasks)
    return forced(service.spec) if is_retried else service.spec


def is_starting(service: api.Service, service_tasks: Collection[api.Task]) -> bool:
    """Return whether a replica of a service that is not a job should run, and does not yet."""
    wanted = filter(tasks.is_wanted, service_tasks)
    return not services.is_job(service) and not all(map(tasks.is_running, wanted))


def forced(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy of the spec that replaces all tasks."""
    result = api.ServiceSpec()
    result.CopyFrom(spec)
    result.task.force_update = (spec.task.force_update + 1) % (1 << 64)
    return result


def _is_finished_job(service: api.Service, service_tasks: Collection[api.Task]) -> bool:
    """Return whether a job without a schedule has a result, even if that is not recorded yet."""
    if not services.is_job(service) or runs.is_scheduled(service) or runs.is_disabled(service.spec):
        return False
    own = outcomes.of_run(service, service_tasks)
    return not runs.active(service) or bool(outcomes.find_result(service, own, lambda _: None))


def _has_completed(service: api.Service, service_tasks: Collection[api.Task]) -> bool:
    if runs.is_scheduled(service) or any(map(tasks.is_wanted, service_tasks)):
        return False
    return dependencies.is_met(dependencies.Condition.COMPLETED, service, service_tasks)
