"""Restart a service without rolling out a release that has failed or waits for a migration.

An ordinary restart is a forced update, which gives every replica the service's latest spec.
"""

from collections.abc import Iterable, Sequence

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import dependencies, moves, stopping
from swarmd.rules.releases import canaries, payload_versions, revisions


def tasks_to_replace(
    service: api.Service,
    current: Sequence[api.Task],
    migrations: Iterable[tuple[api.Service, Sequence[api.Task]]],
) -> list[api.Task] | None:
    """Return the running tasks to restart with their own specs, or None to force an update."""
    is_halted = _is_halted(service)
    is_migrated = all(
        dependencies.is_met(dependencies.Condition.COMPLETED, *job) for job in migrations
    )
    if services.is_job(service) or (is_migrated and not is_halted):
        return None
    newest_first = sorted(filter(tasks.is_wanted, current), key=tasks.created, reverse=True)
    oldest = {moves.slot_of(task): task for task in newest_first}.values()
    if is_halted:  # versions also differ if the client may not see the changed values
        is_held = stopping.is_off(service.spec) or any(
            task.spec_version != service.spec_version for task in oldest
        )
    else:
        is_held = any(task.spec != service.spec.task for task in oldest)
    if not is_held:
        return None
    return [task for task in oldest if _can_restart(task, service)]


def _can_restart(task: api.Task, service: api.Service) -> bool:
    """Leave out a replica that crashes with the failed release, whose restart would never end."""
    is_new = task.spec_version == service.spec_version
    crashes = is_new and TaskLabel.RESTART_FAILURES.read(task) > 0
    return tasks.is_running(task) and not (crashes or tasks.is_unreachable(task))


def _is_halted(service: api.Service) -> bool:
    """Return whether a deployed service has a paused update that may be more than a restart."""
    is_hidden = any(entry.endswith("=REDACTED") for entry in service.spec.task.container.env)
    return (
        service.HasField("deployed_scale")
        and service.update_status.state == api.UpdateStatus.UpdateState.PAUSED
        and not canaries.is_active(service)
        and (is_hidden or not revisions.is_same(service.previous_spec, service.spec))
    )


def warnings(service: api.Service, replaced: Sequence[api.Task]) -> list[str]:
    """Describe a restart of the tasks from `tasks_to_replace`."""
    effect = "gets a rolling restart of its running replicas, which keep their release"
    effect = effect if replaced else "has no running replica to restart"
    cause = "its latest update has failed or waits for a migration"
    return [
        f"{service.spec.annotations.name} {effect}: {cause}",
        *payload_versions.held_warnings(service, (task.spec for task in replaced)),
    ]
