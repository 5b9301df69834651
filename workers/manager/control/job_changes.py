"""What a change of a job's spec means for its runs.

A job without a schedule runs when it is created or changed, unless a rollback does that. No change
runs a job that has or once had a schedule. A forced update is a user's request to run either kind.
"""

from typing import Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.errors import FailedPreconditionError
from swarmd.rules import labels
from swarmd.rules.jobs import due_times, runs
from swarmd.rules.jobs.runs import Run
from swarmd.rules.lifecycle import dependencies, stopping, task_restarts
from swarmd.rules.releases import revisions
from swarmd.rules.replicas import failures
from swarmd.rules.settings import kinds, options
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.history import job_runs, migrations, recording, stack_history
from workers.manager.common.placement import exclusive, unfinished_updates

_TIMING_LABELS: Final = (labels.CRON, labels.CRON_TIMEZONE, labels.CRON_PAUSED)


def initialize(service: api.Service, now: float, *, is_restored: bool = False) -> None:
    """Give a new job its record. If it `is_restored`, call `after_restore` once it is stored."""
    service.job_status.last_execution.CopyFrom(times.timestamp(now))
    runs.publish(service)
    if not (is_restored or runs.is_scheduled(service) or runs.is_disabled(service.spec)):
        runs.begin(service, Run.DEPLOYMENT, now, 1)


def skip_if_completed(tx: ReadTx, service: api.Service, now: float) -> None:
    """Create a job as finished if the same one had completed before a rollback removed it."""
    history = tx.stack_histories.get(stack_history.history_id(stack_history.stack_of(service.spec)))
    removed = history.removed.get(service.spec.annotations.name) if history else None
    if removed and removed.completed == revisions.digest(service.spec):
        del service.runs.entries[:]
        migrations.mark_restored(service)
        after_restore(tx, service, now)


def carry_over(tx: WriteTx, service: api.Service, old: api.Service, now: float) -> None:
    """Give an updated job the record of `old`, and end its run unless that can continue."""
    before = api.Service()
    before.CopyFrom(old)
    service.runs.had_schedule = runs.edit(before).had_schedule
    _check_change(tx, service, old)
    if result := runs.active(old) and _find_end(tx, service, old, now):
        runs.end(before, job_runs.complete(tx, old, result, now, is_late=False))
    if _timing(service) != _timing(old):
        due_times.discard(before, due_times.read_schedule(old), now, _describe_timing(old))
    service.runs.CopyFrom(before.runs)
    service.runs.stopped_by_name &= stopping.is_stopped(service.spec)
    service.job_status.CopyFrom(before.job_status)
    if not runs.is_scheduled(service):  # Its tasks are those of the current iteration.
        service.job_status.job_iteration.index += 1
        service.job_status.last_execution.CopyFrom(times.timestamp(now))
    runs.publish(service)


def _check_change(tx: ReadTx, service: api.Service, old: api.Service) -> None:
    if runs.has_schedule(old) and not runs.has_schedule(service):  # 0.8.0 would run the job
        kinds.check_readable("service.runs", tx.nodes.find(by.role(api.NodeRole.MANAGER)))
    runs_at_boot = any(options.of_service(item.spec).run_at_boot for item in (service, old))
    if runs_at_boot and runs.is_scheduled(service):
        name = service.spec.annotations.name
        raise FailedPreconditionError(
            f"{name} cannot change between a schedule and run_at_boot: give the job another name,"
            f" or first run `swarmd rm {name}`"
        )


def _find_end(tx: ReadTx, service: api.Service, old: api.Service, now: float) -> Run | None:
    """Return how the active run ends with this change, or None if it continues."""
    if result := job_runs.find_result(tx, old):
        # A scheduled job's own loop ends it, together with the start of its failure command.
        is_stopped = stopping.is_stopped(service.spec) or runs.is_disabled(service.spec)
        return result if is_stopped or not runs.is_scheduled(service) else None
    stops = stopping.is_stopped(service.spec) and not stopping.is_stopped(old.spec)
    if not (stops or runs.is_disabled(service.spec)):
        return None if runs.is_scheduled(service) else Run(outcome=Run.REPLACED)
    if any(map(failures.has_failed, job_runs.list_tasks(tx, old))):
        return Run(outcome=Run.CANCELLED, reason="an attempt had failed")
    overdue_at = due_times.overdue_at(old)
    is_overdue = overdue_at is not None and overdue_at <= now
    return Run(outcome=Run.CANCELLED, reason="it was overdue" if is_overdue else "")


def _timing(service: api.Service) -> list[object]:
    service_labels = service.spec.annotations.labels
    is_disabled = runs.has_schedule(service) and runs.is_disabled(service.spec)
    return [is_disabled, *(service_labels.get(name, "") for name in _TIMING_LABELS)]


def _describe_timing(old: api.Service) -> str:
    if stopping.is_stopped(old.spec) or runs.is_disabled(old.spec):
        return "the job was stopped"
    if options.of_service(old.spec).schedule_paused:
        return "the schedule was paused"
    return due_times.BUSY if runs.active(old) else "the schedule was changed"


def after_update(
    tx: WriteTx, service: api.Service, old: api.Service, note: RevisionNote, *, is_deployment: bool
) -> None:
    """Start a run if the change is a cause for one. Call this after recording its revision."""
    now = times.seconds(note.time)
    is_rollback = note.cause in recording.ROLLBACKS
    if runs.is_scheduled(service):
        is_forced = service.spec.task.force_update > old.spec.task.force_update
        if is_forced and not (is_rollback or is_deployment or runs.is_disabled(service.spec)):
            _run_on_request(tx, service, now)
        else:
            _renew_waiting_run(tx, service, old)
        if service.update_status.state == api.UpdateStatus.PAUSED:
            # Docker's clients would take the failed run for a failure of their update.
            service.update_status.state = api.UpdateStatus.COMPLETED
    elif is_rollback or runs.is_skipped(service):
        after_restore(tx, service, now)
    elif not runs.is_disabled(service.spec):
        is_change = is_deployment or not revisions.is_same(old.spec, service.spec)
        cause = Run.DEPLOYMENT if is_change else Run.REQUEST
        runs.begin(service, cause, now, job_runs.current_revision(tx, service))


def after_restore(tx: ReadTx, service: api.Service, now: float) -> None:
    """Run a restored job only if it asks for that, or if others need it and it never succeeded."""
    if runs.is_scheduled(service) or runs.is_disabled(service.spec):
        return
    is_needed = not runs.is_restored(service) and exclusive.awaiting(tx, service)
    is_skipped = runs.is_skipped(service) or (
        not (is_needed or runs.is_restored(service)) and dependencies.skips_rollbacks(service)
    )
    revision = job_runs.current_revision(tx, service)
    if not is_skipped:
        runs.begin(service, Run.DEPLOYMENT, now, revision)
        return
    service.runs.is_failing = False
    entry = Run(cause=Run.DEPLOYMENT, outcome=Run.SKIPPED, due_at=now, revision=revision)
    has_completed = runs.is_restored(service)
    entry.reason = "it had already completed" if has_completed else "a rollback does not repeat it"
    runs.add_not_run(service, entry)


def _run_on_request(tx: ReadTx, service: api.Service, now: float) -> None:
    if runs.active(service):
        result = job_runs.find_result(tx, service) or Run(outcome=Run.REPLACED)
        runs.end(service, job_runs.complete(tx, service, result, now, is_late=False))
    schedule = due_times.read_schedule(service)
    is_paused = schedule is not None and schedule.paused
    reason = "the schedule was paused" if is_paused else "a requested run took its place"
    due_times.discard(service, schedule, now, reason)
    runs.begin(service, Run.REQUEST, now, job_runs.current_revision(tx, service))


def _renew_waiting_run(tx: WriteTx, service: api.Service, old: api.Service) -> None:
    """Give the new release to an active run that has yet to start.

    This cannot be left to the orchestrators, because the same change may let its tasks start.
    """
    run = runs.active(service)
    if run is None or unfinished_updates.has_same_tasks(old.spec, service.spec):
        return
    own = job_runs.list_tasks(tx, service)
    is_waiting = all(tasks.awaits_start(task) or tasks.was_skipped(task) for task in own)
    if is_waiting and not any(map(task_restarts.attempts_used, own)):
        run.revision = job_runs.current_revision(tx, service)
        for task in own:
            tx.tasks.delete(task.id)
