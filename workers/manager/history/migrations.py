"""Track which releases count as migrated.

A change of a job discards the result of its last run. If that run had completed, the job therefore
first records the revision with which each dependent works. Those revisions never wait for a later
run. The record is stored in the job, because a write to a dependent would make a Docker client's
next update of it fail.
"""

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import dependencies, stopping
from swarmd.api.lifecycle.dependencies import Condition
from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote, StackRevision
from swarmd.api.releases import revisions
from swarmd.api.settings import options
from swarmd.store import ReadTx, by
from workers.manager.history import recording, service_history, stack_history
from workers.manager.placement import causes, exclusive, unfinished_updates
from workers.manager.placement.dirty import is_dirty


def record_update(tx: ReadTx, old: api.Service, new: api.Service, note: RevisionNote) -> None:
    """Update the record in `new`. Call this before its revision is recorded."""
    if not runs_once(tx, new) or recording.outdated_managers(tx):
        new.ClearField("migration")
        return
    if _is_complete(tx, old):
        new.migration.completed_revision = service_history.read(tx, old)[-1].number
        new.migration.dependents.clear()
        for dependent in exclusive.awaiting(tx, old):
            if number := _working_number(tx, dependent, old, note):
                new.migration.dependents[dependent.id] = number
    if note.cause in recording.ROLLBACKS:
        is_restored = _has_completed_before(tx, old, new)
    else:
        is_restored = dependencies.is_restored(old) and _is_same_run(old.spec, new.spec)
    if is_restored:
        # The restored spec may predate the option.
        skips = dependencies.is_skipped(old) or options.of_service(old.spec).skip_on_rollback
        mark_restored(new, skips=skips)
    elif new.migration.HasField("restored"):
        new.migration.ClearField("restored")


def mark_restored(service: api.Service, *, skips: bool = False) -> None:
    """Record that the service's current run only repeats one that has completed before."""
    restored = service.migration.restored
    restored.spec_version = service.spec_version.index
    restored.job_iteration = services.job_iteration(service)
    restored.skipped = skips or options.of_service(service.spec).skip_on_rollback


def runs_once(tx: ReadTx, service: api.Service) -> bool:
    """Return whether the service is a job without a schedule, or has to complete for another."""
    if services.is_job(service):
        return not runs.has_schedule(service)
    return bool(exclusive.awaiting(tx, service))


def is_outstanding(tx: ReadTx, service: api.Service) -> bool:
    """Return whether another service waits for this one, and it has not completed."""
    return bool(exclusive.awaiting(tx, service)) and not _is_complete(tx, service)


def _is_complete(tx: ReadTx, service: api.Service) -> bool:
    if dependencies.is_restored(service):
        return True
    current = tx.tasks.find(by.service(service.id))
    is_stopped = stopping.is_stopped(service.spec)
    return not is_stopped and dependencies.is_met(Condition.COMPLETED, service, current)


def working_revision(tx: ReadTx, service: api.Service, job: api.Service) -> Revision | None:
    """Return the revision of a dependent that does not need the job's current run, if any."""
    # The job has no record if it is new, and an outdated one if an older manager has changed it.
    known = [job.migration.dependents.get(service.id, 0), *_succeeded_numbers(tx, service)]
    if number := max(known):
        return service_history.find(tx, service.id, number)
    name = job.spec.annotations.name
    earlier = (
        revision
        for revision in reversed(service_history.stored(tx, service.id))
        if not revision.failed and name not in dependencies.read(revision.spec)
    )
    return next(earlier, None)


def _working_number(tx: ReadTx, service: api.Service, job: api.Service, note: RevisionNote) -> int:
    """Return the revision that a dependent runs, or 0. A client may update it before its job."""
    history, now = service_history.read(tx, service), times.seconds(note.time)
    last = history[-1]
    if last.note.cause in recording.ROLLBACKS:
        return last.number
    if unfinished_updates.is_unfinished(tx, service, now):
        known = [job.migration.dependents.get(service.id, 0), *_succeeded_numbers(tx, service)]
        return _outgoing_number(tx, service, history) or max(known)
    is_same_deployment = (
        last.note.origin == note.origin
        and now - times.seconds(last.note.time) <= stack_history.MAX_GAP_SECONDS
    )
    is_untried = is_same_deployment and not any(
        tasks.has_started(task) and causes.has_release(task, service.spec)
        for task in tx.tasks.find(by.service(service.id))
    )
    return last.number - is_untried


def _outgoing_number(tx: ReadTx, service: api.Service, history: list[Revision]) -> int:
    """Return the revision of a running task that an update has yet to replace, or 0."""
    for task in filter(tasks.is_running, tx.tasks.find(by.service(service.id))):
        if tasks.is_wanted(task) and is_dirty(service, task, tx.nodes.get(task.node_id)):
            same = (item.number for item in history if causes.has_release(task, item.spec))
            return max(same, default=0)
    return 0


def _succeeded_numbers(tx: ReadTx, service: api.Service) -> list[int]:
    """Return the service's revisions that were part of a successful deployment, oldest first."""
    stack = tx.stack_histories.get(stack_history.history_id(stack_history.stack_of(service.spec)))
    members = (
        revision.members.get(service.spec.annotations.name)
        for revision in (stack.revisions if stack is not None else ())
        if revision.outcome == StackRevision.SUCCEEDED
    )
    return [member.revision for member in members if member and member.service_id == service.id]


def _has_completed_before(tx: ReadTx, old: api.Service, new: api.Service) -> bool:
    last = new.migration.completed_revision
    completed, spec = {last, *_succeeded_numbers(tx, old)}, _without_secret_versions(new.spec)
    return any(
        (revision.number in completed or (revision.number < last and not revision.failed))
        and revisions.is_same(_without_secret_versions(revision.spec), spec)
        for revision in service_history.read(tx, old)
    )


def _is_same_run(old: api.ServiceSpec, new: api.ServiceSpec) -> bool:
    """Return whether a change only stops or starts the service, or rotates its secrets."""
    return _without_secret_versions(old) == _without_secret_versions(new)


def _without_secret_versions(spec: api.ServiceSpec) -> api.ServiceSpec:
    result = stopping.started(spec)
    for reference in result.task.container.secrets:
        reference.secret_id = reference.secret_name = ""
    return result
