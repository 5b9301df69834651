"""Start and update ordering: after dependencies, and after the earlier tasks of a slot."""

from collections.abc import Collection, Iterable, Iterator

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.task_labels import StartReason, TaskLabel
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.lifecycle.dependencies import Condition
from swarmd.rules.releases import deployments, revisions
from swarmd.rules.replicas import traits
from swarmd.rules.replicas.releases import has_release, release_of
from swarmd.store import ReadTx, by
from swarmd.store.tables import task_name
from workers.manager.common.history import migrations, service_history, stack_history
from workers.manager.common.placement import affinity, causes, dirty, exclusive, unfinished_updates
from workers.manager.orchestrators import last_runs


def unmet_dependencies(tx: ReadTx, service: api.Service) -> dict[str, Condition]:
    """Return the dependencies that the service's current spec waits for, by service name."""
    unmet = _unmet(tx, service)
    if not unmet:
        return {}
    task = api.Task(spec=service.spec.task, service_annotations=service.spec.annotations)
    return {
        name: condition
        for name, (other, condition) in unmet.items()
        if not _is_migrated(tx, service, task, other)
    }


def _unmet(tx: ReadTx, service: api.Service) -> dict[str, tuple[api.Service, Condition]]:
    return {
        name: (dependency, condition)
        for name, condition in dependencies.read(service.spec).items()
        if (dependency := _find_service(tx, name)) is not None
        and not _is_met(tx, service, dependency, condition)
    }


def _is_met(tx: ReadTx, service: api.Service, other: api.Service, condition: Condition) -> bool:
    if not dependencies.is_met(condition, other, tx.tasks.find(by.service(other.id))):
        return False
    # A migration runs once, so it must not connect to a database that is being replaced.
    needs_server = condition is not Condition.COMPLETED and migrations.runs_once(tx, service)
    return not (needs_server and any(may_be_running(tx, task) for task in _to_replace(tx, other)))


def _is_migration_of(tx: ReadTx, service: api.Service, other: api.Service) -> bool:
    """Return whether only new releases wait for `other`. Steps such as seeding always do."""
    return (
        other.spec.annotations.name in dependencies.awaited([service])
        and not last_runs.runs_at_boot(other)
        and (last_runs.runs_at_boot(service) or not migrations.runs_once(tx, service))
    )


def _is_migrated(tx: ReadTx, service: api.Service, task: api.Task, other: api.Service) -> bool:
    """Return whether the task's release does not need the current run of a dependency."""
    if not _is_migration_of(tx, service, other):
        return False
    same = [item for item in service_history.read(tx, service) if has_release(task, item.spec)]
    if same and other.spec.annotations.name not in dependencies.read(same[-1].spec):
        return True  # only a later release has this dependency
    revision = migrations.working_revision(tx, service, other)
    return runs.is_restored(other) or (revision is not None and has_release(task, revision.spec))


def working_version(tx: ReadTx, service: api.Service) -> api.Service | None:
    """Return the service with the spec that has worked, if its own waits for a migration."""
    others = filter(None, (_find_service(tx, name) for name in unmet_dependencies(tx, service)))
    working = [
        migrations.working_revision(tx, service, other)
        for other in others
        if _is_migration_of(tx, service, other)
    ]
    if not working or None in working:
        return None
    revision = min(filter(None, working), key=lambda item: item.number)
    spec = stopping.started(revisions.restored_spec(revision.spec, service))
    if not unfinished_updates.has_references(tx, spec.task):
        return None
    return api.Service(id=service.id, spec=spec, spec_version=revision.spec_version)


def needs_success(tx: ReadTx, service: api.Service, names: Collection[str]) -> bool:
    """Return whether no release of the service can start if the named services fail."""
    needed = [
        name
        for name in names
        if (other := _find_service(tx, name)) is None
        or not _is_migration_of(tx, service, other)
        or migrations.working_revision(tx, service, other) is None
    ]
    return dependencies.needs_success(service.spec, needed)


def waits_for(tx: ReadTx, service: api.Service, names: Collection[str]) -> bool:
    """Return whether one of the named dependencies delays the service's start or its update."""
    return any(
        name in unmet_dependencies(tx, service)
        or (_is_updating(tx, service) and _is_updating(tx, other))
        for name in names
        if (other := _find_service(tx, name)) is not None
    )


def _unmet_for(tx: ReadTx, service: api.Service, task: api.Task) -> list[str]:
    """Return the unmet dependencies of the task's release."""
    if not (unmet := _unmet(tx, service)):
        return []
    working = working_version(tx, service)
    if working is not None and has_release(task, working.spec):
        own = dependencies.read(working.spec)
        return [
            name
            for name, (other, _) in unmet.items()
            if name in own and not _is_migration_of(tx, service, other)
        ]
    return [
        name for name, (other, _) in unmet.items() if not _is_migrated(tx, service, task, other)
    ]


def blocking_dependencies(tx: ReadTx, service: api.Service, task: api.Task) -> list[str]:
    """Return the names of the dependencies that keep the task from starting.

    A restart waits for nothing. After a node outage the start order applies again, but only to
    dependencies that are starting too.
    """
    reason = TaskLabel.START_REASON.read(task)
    if reason is StartReason.RESTART:
        return []
    may_follow_outage = reason is StartReason.RESUME or (task.id and runs.has_schedule(service))
    if may_follow_outage and task.status.state < api.TaskState.READY:
        # Until the node is back, the stored state of its other tasks may be out of date.
        return list(dependencies.read(service.spec))
    if reason is not StartReason.RESUME:
        return _unmet_for(tx, service, task)
    return [
        dependency.spec.annotations.name
        for dependency, condition in _needed_to_resume(tx, service)
        if _delays_resume(tx, dependency, condition, task.node_id)
    ]


def _needed_to_resume(tx: ReadTx, service: api.Service) -> Iterator[tuple[api.Service, Condition]]:
    """Yield the dependencies. A migration does not run again, so its own take its place."""
    queue, seen = [service], {service.id}
    for dependent in queue:
        for name, condition in dependencies.read(dependent.spec).items():
            if (other := _find_service(tx, name)) is None:
                continue
            is_finished = condition is Condition.COMPLETED and not last_runs.runs_at_boot(other)
            if not (_is_migration_of(tx, service, other) if dependent is service else is_finished):
                yield other, condition
            elif other.id not in seen:
                seen.add(other.id)
                queue.append(other)


def _delays_resume(tx: ReadTx, service: api.Service, condition: Condition, node_id: str) -> bool:
    """Return whether a dependency does not meet its condition yet, but is expected to."""
    current = tx.tasks.find(by.service(service.id))
    runs_at_boot = last_runs.runs_at_boot(service)
    if runs_at_boot and services.is_per_node(service):  # it prepares each node separately
        current = [task for task in current if task.node_id == node_id] or current
    if dependencies.is_met(condition, service, current):
        return False
    return any(
        _is_starting(tx, service, task)
        or (runs_at_boot and _has_boot_run_ahead(tx, service, task, condition))
        for task in current
    )


def _has_boot_run_ahead(
    tx: ReadTx, service: api.Service, task: api.Task, condition: Condition
) -> bool:
    """Return whether the task is about to run again, or has yet to complete in this boot."""
    if tasks.exited_before_boot(task):
        return tasks.is_wanted(task) or last_runs.is_last(tx, service, task)
    if condition is not Condition.COMPLETED:
        return False
    if tasks.has_outcome(task) and last_runs.is_last(tx, service, task):
        return task.status.state != api.TaskState.COMPLETE
    is_away = tasks.is_unreachable(task) and not TaskCondition.TERMINATING.holds(task.status)
    return (
        tasks.is_wanted_job(task)
        and not (tasks.has_completed(task) or is_away or _has_no_node(task))
        and not _is_blocked(tx, service, task)
    )


def mark_start_reason(task: api.Task, previous: api.Task, service: api.Service) -> None:
    """Label a new task if its version has run before, which relaxes its dependencies."""
    if not dependencies.read(service.spec):
        return
    if causes.returns_to_older_version(service):
        if previous.desired_state == api.TaskState.REMOVE and not is_proven(previous):
            return  # Only a node that is down keeps such a task. The replica is a new one.
        TaskLabel.START_REASON.write(task, StartReason.RESTART)
    elif (
        task.job_iteration == previous.job_iteration
        and is_proven(previous)
        and has_release(previous, release_of(task))
    ):
        exited = tasks.has_started(previous) and not (
            tasks.was_interrupted(previous) or tasks.exited_before_boot(previous)
        )
        TaskLabel.START_REASON.write(task, StartReason.RESTART if exited else StartReason.RESUME)


def may_update(tx: ReadTx, service: api.Service, replaced: Iterable[api.Task]) -> bool:
    """Return whether an update may replace these tasks; dependencies are updated first."""
    names = dependencies.read(service.spec)
    if not names or causes.returns_to_older_version(service):
        return True
    others = [other for name in names if (other := _find_service(tx, name)) is not None]
    if unmet_dependencies(tx, service):
        return all(
            is_proven(task) and causes.of_update(task, service) is causes.Cause.RESTART
            for task in replaced
        )
    return not any(_is_updating(tx, other) for other in others)


def is_proven(task: api.Task) -> bool:
    """Return whether the task, or an earlier one of the same version, has started."""
    return tasks.has_started(task) or TaskLabel.START_REASON.is_set(task)


def _is_starting(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    return (
        tasks.is_wanted_job(task)
        and (tasks.was_interrupted(task) or not _is_stuck(task))
        and not _is_blocked(tx, service, task)
    )


def _has_no_node(task: api.Task) -> bool:
    return task.status.state <= api.TaskState.PENDING and bool(task.status.err)


def _is_stuck(task: api.Task) -> bool:
    has_failed = TaskLabel.RESTART_FAILURES.read(task) > 0
    return _has_no_node(task) or has_failed or task.status.state >= api.TaskState.RUNNING


def _is_blocked(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    """Return whether a new version waits for dependencies of its own, which may never end."""
    is_new = not TaskLabel.START_REASON.is_set(task)
    return (
        is_new and task.desired_state == api.TaskState.READY and bool(_unmet_for(tx, service, task))
    )


def _find_service(tx: ReadTx, name: str) -> api.Service | None:
    return next(iter(tx.services.find(by.name(name))), None)


def _is_updating(tx: ReadTx, service: api.Service) -> bool:
    """Return whether an update is in progress or about to start. A paused one does not count."""
    is_running = services.update_in_progress(service) and not services.is_job(service)
    return is_running or any(map(tasks.is_wanted, _to_replace(tx, service)))


def _to_replace(tx: ReadTx, service: api.Service) -> Iterator[api.Task]:
    """Yield the tasks of earlier specs, unless the update is paused or cannot reach them."""
    if services.is_job(service) or services.update_paused(service):
        return
    for task in tx.tasks.find(by.service(service.id)):
        is_gone = tasks.is_unreachable(task) or (
            tasks.is_terminal(task) and not tasks.is_wanted(task)
        )
        if not is_gone and dirty.is_dirty(service, task, tx.nodes.get(task.node_id)):
            yield task


def may_be_running(tx: ReadTx, task: api.Task | None) -> bool:
    """Return whether the task may be running on a node that can report its exit."""
    if task is None or tasks.is_terminal(task) or task.status.state < api.TaskState.ASSIGNED:
        return False
    node = tx.nodes.get(task.node_id)
    return node is not None and not nodes.is_down(node)


def holds_slot(tx: ReadTx, task: api.Task | None) -> bool:
    """Return whether the next task of the slot has to wait for this one to stop."""
    return task is not None and (may_be_running(tx, task) or exclusive.may_be_running(tx, task))


def removed_predecessors(tx: ReadTx, service: api.Service, task: api.Task) -> list[api.Task]:
    """Return the tasks of removed services that still run in this one's place or on its volumes."""
    names = affinity.volume_names(task.spec)
    return (
        _removed_namesakes(tx, service, task)
        + _rolled_back(tx, service, task)
        + [
            other
            for node_id in sorted({pin.node_id for pin in affinity.volume_pins(tx, task)})
            for other in tx.tasks.find(by.node(node_id))
            if tx.services.get(other.service_id) is None
            and holds_slot(tx, other)
            and names & affinity.volume_names(other.spec)
        ]
    )


def _rolled_back(tx: ReadTx, service: api.Service, task: api.Task) -> list[api.Task]:
    """Return the tasks that a rollback removes, if it brings this service back in their place."""
    stack = tx.stack_histories.get(stack_history.history_id(stack_history.stack_of(service.spec)))
    rollback = (
        tx.deployments.get(stack.revisions[-1].note.origin.client)
        if stack and stack.revisions
        else None
    )
    if rollback is None or not (rollback.restored and deployments.is_active(rollback)):
        return []
    members = deployments.current_members(rollback)
    changes = {
        item.change for item in (*members, *rollback.members) if item.service_id == service.id
    }
    if changes.isdisjoint((Deployment.CREATE, Deployment.REMOVE)):
        return []
    removed = (item.service_id for item in members if item.change == Deployment.REMOVE)
    return [
        other
        for key in removed
        if tx.services.get(key) is None or runs.is_scheduled(service)  # A job finishes its run.
        for other in tx.tasks.find(by.service(key))
        # A site does not wait for a worker, which can take minutes to stop.
        if holds_slot(tx, other)
        and (traits.serves_clients(other) or not traits.serves_clients(task))
    ]


def _removed_namesakes(tx: ReadTx, service: api.Service, task: api.Task) -> list[api.Task]:
    """Return the tasks that still run in this slot of a removed service with the same name."""
    if not tx.tasks.has(by.desired_state(api.TaskState.REMOVE)):
        return []  # the common case, which must be cheap
    name = task.service_annotations.name
    # The name of a replicated job's first task has its node, which may not be chosen yet.
    is_first = services.is_replicated_job(service) and not task.slot
    prefix = f"{name}." if is_first else task_name(task).removesuffix(task.id)
    return [
        other
        for other in tx.tasks.find(by.name_prefix(prefix))
        if other.service_id != task.service_id
        and other.service_annotations.name == name
        and tasks.belongs_to_service(other)
        and holds_slot(tx, other)
    ]
