"""Start and update ordering: after dependencies, and after the earlier tasks of a slot."""

from collections.abc import Iterable

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.conditions import StartReason, TaskLabel
from swarmd.api.lifecycle import dependencies
from swarmd.api.lifecycle.dependencies import Condition
from swarmd.api.releases import canaries
from swarmd.store import ReadTx, by
from workers.manager.placement import causes, dirty


def unmet_dependencies(tx: ReadTx, service: api.Service) -> dict[str, Condition]:
    """Return the dependencies whose conditions are not met, by service name."""
    return {
        name: condition
        for name, condition in dependencies.read(service.spec).items()
        if (dependency := _find_service(tx, name)) is not None
        and not dependencies.is_met(condition, dependency, tx.tasks.find(by.service(dependency.id)))
    }


def blocking_dependencies(tx: ReadTx, service: api.Service, task: api.Task) -> list[str]:
    """Return the names of the dependencies that keep the task from starting.

    A restart waits for nothing. After a node outage the start order applies again, but only to
    dependencies that are starting too.
    """
    reason = TaskLabel.START_REASON.read(task)
    if reason is StartReason.RESTART:
        return []
    if reason is not StartReason.RESUME:
        return list(unmet_dependencies(tx, service))
    if task.status.state < api.TaskState.READY:
        # Until the node is back, the stored state of its other tasks may be out of date.
        return list(dependencies.read(service.spec))
    return [name for name in unmet_dependencies(tx, service) if _is_starting(tx, name)]


def mark_start_reason(task: api.Task, previous: api.Task, service: api.Service) -> None:
    """Label a new task if its version has run before, which relaxes its dependencies."""
    if not dependencies.read(service.spec):
        return
    if causes.returns_to_older_version(service):
        TaskLabel.START_REASON.write(task, StartReason.RESTART)
    elif (
        task.job_iteration == previous.job_iteration
        and _is_proven(previous)
        and causes.has_release(previous, causes.release_of(task))
    ):
        exited = tasks.has_started(previous) and not tasks.was_interrupted(previous)
        TaskLabel.START_REASON.write(task, StartReason.RESTART if exited else StartReason.RESUME)


def may_update(tx: ReadTx, service: api.Service, replaced: Iterable[api.Task]) -> bool:
    """Return whether an update may replace these tasks; dependencies are updated first."""
    names = dependencies.read(service.spec)
    if not names or causes.returns_to_older_version(service):
        return True
    others = [other for name in names if (other := _find_service(tx, name)) is not None]
    if unmet_dependencies(tx, service):
        return all(
            _is_proven(task) and causes.of_update(task, service) is causes.Cause.RESTART
            for task in replaced
        )
    return not any(_is_updating(tx, other) for other in others)


def keeps_version(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    """Return whether the task restarts with its own spec because the newer one waits or failed."""
    if canaries.excludes(service, task):
        return dirty.is_dirty(service, task, tx.nodes.get(task.node_id))
    if outlasts_failed_update(tx, service, task):
        return True
    if not dependencies.read(service.spec) or services.is_job(service) or not _is_proven(task):
        return False
    outdated = dirty.is_dirty(service, task, tx.nodes.get(task.node_id))
    return outdated and not may_update(tx, service, [task])


def outlasts_failed_update(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    """Return whether the task is a host process that a paused update has not replaced.

    A version that is rejected, for example because its files were deleted, is not kept.
    """
    return (
        services.update_paused(service)
        and not canaries.is_healthy(service)
        and not services.is_job(service)
        and tasks.is_host_process(task)
        and (task.status.state != api.TaskState.REJECTED or tasks.was_skipped(task))
        and dirty.is_dirty(service, task, tx.nodes.get(task.node_id))
    )


def _is_proven(task: api.Task) -> bool:
    """Return whether the task, or an earlier one of the same version, has started."""
    return tasks.has_started(task) or TaskLabel.START_REASON.is_set(task)


def _is_starting(tx: ReadTx, name: str) -> bool:
    service = _find_service(tx, name)
    return service is not None and any(
        tasks.is_wanted_job(task)
        and (tasks.was_interrupted(task) or not _is_stuck(task))
        # A new version may wait indefinitely for dependencies of its own.
        and (TaskLabel.START_REASON.is_set(task) or not _is_blocked(tx, service, task))
        for task in tx.tasks.find(by.service(service.id))
    )


def _is_stuck(task: api.Task) -> bool:
    has_no_node = task.status.state <= api.TaskState.PENDING and bool(task.status.err)
    has_failed = TaskLabel.RESTART_FAILURES.read(task) > 0
    return has_no_node or has_failed or task.status.state >= api.TaskState.RUNNING


def _is_blocked(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    return task.desired_state == api.TaskState.READY and bool(unmet_dependencies(tx, service))


def _find_service(tx: ReadTx, name: str) -> api.Service | None:
    return next(iter(tx.services.find(by.name(name))), None)


def _is_updating(tx: ReadTx, service: api.Service) -> bool:
    """Return whether an update is in progress or about to start. A paused one does not count."""
    if services.is_job(service) or services.update_paused(service):
        return False
    return services.update_in_progress(service) or any(
        task.desired_state <= api.TaskState.RUNNING
        and not tasks.is_unreachable(task)
        and dirty.is_dirty(service, task, tx.nodes.get(task.node_id))
        for task in tx.tasks.find(by.service(service.id))
    )


def may_be_running(tx: ReadTx, task: api.Task | None) -> bool:
    """Return whether the task may be running on a node that can report its exit."""
    if task is None or tasks.is_terminal(task) or task.status.state < api.TaskState.ASSIGNED:
        return False
    node = tx.nodes.get(task.node_id)
    return node is not None and not nodes.is_down(node)
