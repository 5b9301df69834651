"""Track which releases count as migrated.

A change of a job discards the result of its last run. If that run had completed, the job therefore
first records the revision with which each dependent works. Those revisions never wait for a later
run. The numbers are stored in the dependents' records, which outlast the job, and in the job,
because a record counts only for a dependent that has all its migrations.
"""

from itertools import islice
from typing import Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote, StackRevision
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.lifecycle.dependencies import Condition
from swarmd.rules.releases import payload_versions, revisions
from swarmd.rules.replicas import releases
from swarmd.rules.replicas.releases import has_release
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.history import recording, records, service_history, stack_history
from workers.manager.common.placement import exclusive, unfinished_updates

_SAMPLE_SIZE: Final = 20  # bounds the work for each new replica of a large service


def record_update(
    tx: WriteTx, old: api.Service, new: api.Service, note: RevisionNote, *, is_deployment: bool
) -> None:
    """Update the record in `new`. Call this before its revision is recorded."""
    if not runs_once(tx, new):
        new.ClearField("migration")
        return
    if _is_complete(tx, old):
        new.migration.completed_revision = service_history.read(tx, old)[-1].number
        new.migration.dependents.clear()
        new.migration.dependents.update(_record_dependents(tx, old, note))
    if note.cause in recording.ROLLBACKS:
        is_restored = _has_completed_before(tx, old, new)
    else:
        # A deployed secret may name another database, whereas a rotation runs no old migration.
        compared = stopping.started if is_deployment else payload_versions.unversioned
        is_restored = runs.is_restored(old) and compared(old.spec) == compared(new.spec)
    if is_restored:
        mark_restored(new, old.spec)
        new.migration.restored.skipped |= runs.is_skipped(old)
    elif new.migration.HasField("restored"):
        new.migration.ClearField("restored")


def record_removal(tx: WriteTx, service: api.Service, note: RevisionNote) -> None:
    """Delete a service. If it is a migration, keep what its result has shown."""
    if exclusive.awaiting(tx, service) and _is_complete(tx, service):
        _record_dependents(tx, service, note)
    recording.record_removal(tx, service, note)


def _record_dependents(tx: WriteTx, job: api.Service, note: RevisionNote) -> dict[str, int]:
    numbers = {}
    for dependent in exclusive.awaiting(tx, job):
        if number := _working_number(tx, dependent, job, note):
            numbers[dependent.id] = number
            if _needs_only(tx, dependent, job):
                records.write(
                    tx, dependent.id, working=service_history.find(tx, dependent.id, number)
                )
    return numbers


def _needs_only(tx: ReadTx, service: api.Service, job: api.Service) -> bool:
    """Return whether a service that runs no task to prove its release has all its migrations."""
    others = (
        other
        for name in dependencies.awaited([service])
        for other in tx.services.find(by.name(name))
    )
    is_dormant = runs.is_scheduled(service) or stopping.is_off(service.spec)
    return is_dormant and all(other.id == job.id or _is_complete(tx, other) for other in others)


def mark_restored(service: api.Service, *earlier: api.ServiceSpec) -> None:
    """Record that the service's current run only repeats one that has completed before."""
    restored = service.migration.restored
    restored.spec_version = service.spec_version.index
    restored.job_iteration = services.job_iteration(service)
    restored.skipped = dependencies.skips_rollbacks(service, *earlier)


def runs_once(tx: ReadTx, service: api.Service) -> bool:
    """Return whether the service is a job without a schedule, or has to complete for another."""
    if services.is_job(service):
        return not runs.is_scheduled(service)
    return exclusive.is_awaited(tx, service)


def is_outstanding(tx: ReadTx, service: api.Service) -> bool:
    """Return whether another service waits for this one, and it has not completed."""
    return exclusive.is_awaited(tx, service) and not _is_complete(tx, service)


def _is_complete(tx: ReadTx, service: api.Service) -> bool:
    if runs.is_restored(service):
        return True
    current = tx.tasks.find(by.service(service.id))
    is_stopped = stopping.is_stopped(service.spec)
    return not is_stopped and dependencies.is_met(Condition.COMPLETED, service, current)


def working_revision(tx: ReadTx, service: api.Service, job: api.Service) -> Revision | None:
    """Return the revision of a dependent that does not need the job's current run, if any."""
    history = service_history.read(tx, service)
    number = _known_number(tx, service, job, history)
    return next((revision for revision in history if revision.number == number), None)


def _known_number(
    tx: ReadTx, service: api.Service, job: api.Service, history: list[Revision]
) -> int:
    """Return the newest revision for which there is evidence, or 0."""
    known = {
        *(item.number for item in history if records.is_recorded(tx, item)),
        job.migration.dependents.get(service.id, 0),
        _running_number(tx, service, history),
        *_succeeded_numbers(tx, service),
    } - {0}
    known |= {item.number for item in history if item.note.restored in known and not item.failed}
    return max(known, default=0)


def _working_number(tx: ReadTx, service: api.Service, job: api.Service, note: RevisionNote) -> int:
    """Return the revision that a dependent runs, or 0. A client may update it before its job."""
    history, now = service_history.read(tx, service), times.seconds(note.time)
    last = history[-1]
    if last.note.cause in recording.ROLLBACKS:
        return last.number
    if unfinished_updates.is_unfinished(tx, service, now):
        return _known_number(tx, service, job, history)
    is_same_deployment = (
        last.note.origin == note.origin
        and now - times.seconds(last.note.time) <= stack_history.MAX_GAP_SECONDS
    )
    completions = filter(tasks.has_completed, tx.tasks.find(by.service(job.id)))
    has_waited = any(tasks.since(task) > times.seconds(last.note.time) for task in completions)
    is_untried = (
        is_same_deployment
        and not has_waited
        and not any(
            tasks.has_started(task) and has_release(task, service.spec)
            for task in tx.tasks.find(by.service(service.id))
        )
    )
    return last.number - is_untried


def _running_number(tx: ReadTx, service: api.Service, history: list[Revision]) -> int:
    """Return the oldest revision that a replica is running, unless it is still on trial, or 0."""
    if services.is_job(service):
        return 0
    serving = filter(tasks.is_serving, tx.tasks.find(by.service(service.id)))
    samples = {task.spec_version.index: task for task in islice(serving, _SAMPLE_SIZE)}
    is_on_trial = services.update_in_progress(service) or services.update_paused(service)
    proven = [item for item in (history[:-1] if is_on_trial else history) if not item.failed]
    numbers = (releases.revision_of(task, proven) for task in samples.values())
    return min(filter(None, numbers), default=0)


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
    completed, spec = {last, *_succeeded_numbers(tx, old)}, payload_versions.unversioned(new.spec)
    return any(
        (
            revision.completed
            or revision.number in completed
            or (revision.number < last and not revision.failed)
        )
        and revisions.is_same(payload_versions.unversioned(revision.spec), spec)
        for revision in service_history.read(tx, old)
    )
