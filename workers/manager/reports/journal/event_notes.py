"""Journal notes for the events that a user would name, such as a crash or a restart.

Deployments need no notes, because the history of revisions has them.
"""

from collections.abc import Iterator
from typing import Any

from swarmd import api
from swarmd.api import conditions, nodes, services, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import supervisor_programs
from swarmd.rules.display import unclean_stops
from swarmd.rules.display.runs import describe_last
from swarmd.rules.display.words import counted
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import moves, stopping
from swarmd.rules.releases import revisions
from swarmd.rules.replicas import failures
from swarmd.store import Event, ReadTx, Updated
from workers.manager.common.history import job_runs
from workers.manager.common.placement import causes, local_data
from workers.manager.reports.journal import local_exits, task_notes
from workers.manager.reports.journal.entries import Category, Note

_Happening = tuple[Category, str, str]


def is_relevant(event: Any) -> bool:
    """Return whether the update of a task may be an event that the trace lacks."""
    if tasks.is_stopped_replica(event.object) != tasks.is_stopped_replica(event.old):
        return True
    new, old = event.object.status, event.old.status
    if new.local_exits != old.local_exits:
        return True
    if new.state == api.TaskState.RUNNING:
        return _is_impaired(new) != _is_impaired(old)
    return bool(new.state > api.TaskState.RUNNING >= old.state)


def describe(event: Event, tx: ReadTx) -> Iterator[Note]:
    """Yield the notes for one change in the store."""
    if not isinstance(event, Updated):
        return
    new, old = event.object, event.old
    if isinstance(new, api.Service):
        for category, what, why in _of_service(new, old, tx):
            yield Note(what, why, new.id, new.spec.annotations.name, category=category)
    elif isinstance(new, api.Task) and tasks.belongs_to_service(new):
        yield from _of_local_exits(new, old)
        at, uptime = 0.0, 0.0
        if tasks.is_terminal(new) and not tasks.is_terminal(old):
            at = times.seconds(new.status.timestamp)
            if tasks.is_running(old) and new.status.local_exits == old.status.local_exits:
                uptime = at - times.seconds(old.status.timestamp)
        for happening in (*_of_status(new, old, tx), *_of_decision(new, old, tx)):
            yield _task_note(new, happening, at, uptime)


def _task_note(task: api.Task, happening: _Happening, at: float, uptime: float) -> Note:
    """Date an event by its node's clock, unless that is obviously wrong."""
    category, what, why = happening
    return task_notes.task_note(task, what, why)._replace(
        category=category,
        at=at if at >= tasks.created(task) else 0.0,
        uptime_seconds=max(0.0, uptime),
    )


def _of_local_exits(new: api.Task, old: api.Task) -> Iterator[Note]:
    known = local_exits.find_new(new, old)
    if (count := task_notes.new_local_restarts(new, old) - len(known)) > 0:
        why = f"{counted(count, 'time')} while swarmd was not fully available"
        yield _task_note(new, (Category.FAILURE, "exited", why), known[0].at if known else 0.0, 0.0)
    for ended in known:
        happening = _describe_exit(local_exits.as_task(new, ended))
        yield _task_note(new, happening, ended.at, ended.uptime_seconds)


def _is_impaired(status: api.TaskStatus) -> bool:
    """Return whether a task keeps running, although it does not work."""
    return status.state == api.TaskState.RUNNING and (
        conditions.is_unhealthy(status)
        or TaskCondition.NOT_LISTENING.holds(status)
        or TaskCondition.TEMPORARY_FULL.holds(status)
    )


def _of_status(new: api.Task, old: api.Task, tx: ReadTx) -> Iterator[_Happening]:
    if reason := unclean_stops.reason(new, old):
        yield Category.CHANGE, "killed", reason
    elif tasks.is_terminal(new) and not tasks.is_terminal(old):
        if tasks.is_wanted_job(old) and not tasks.was_skipped(new):
            yield _describe_exit(new)
    elif _is_impaired(new.status) and not _is_impaired(old.status):
        yield Category.FAILURE, "unhealthy", new.status.err
    elif _is_impaired(old.status) and tasks.is_serving(new) and not _is_impaired(new.status):
        yield Category.CHANGE, "healthy", ""
    elif moves.is_unschedulable(new) and new.status.err != old.status.err:
        previous = tx.nodes.get(TaskLabel.PREVIOUS_NODE.read(new))
        if not (previous and nodes.announced_shutdown(previous)):  # It starts again at the boot.
            yield Category.CHANGE, "pending", new.status.err


def _describe_exit(task: api.Task) -> _Happening:
    is_job, error = tasks.belongs_to_job(task), task.status.err or task.status.message
    if tasks.was_stopped_by_shutdown(task):
        subject = "stack or server" if supervisor_programs.rank_of(task) else "server"
        return Category.CHANGE, "stopped", f"its {subject} was shut down"
    if tasks.lost_engine(task) and (source := TaskCondition.LOST_WITH.detail(task.status)):
        return Category.FAILURE, "lost", f"its {source} went down"
    if not tasks.has_outcome(task):
        return Category.FAILURE, "lost", error
    if failures.has_failed(task):
        return Category.FAILURE, "crashed" if failures.has_crashed(task) else "failed", error
    if tasks.is_failure_hook(task):
        return Category.ROUTINE, "ran", "the on-failure command"
    return Category.ROUTINE, "ran" if is_job else "exited", "succeeded" if is_job else "exit 0"


def _of_decision(new: api.Task, old: api.Task, tx: ReadTx) -> Iterator[_Happening]:
    """Describe what happens to one replica, without a change of its service."""
    node = tx.nodes.get(new.node_id)
    if tasks.is_stopped_replica(new) != tasks.is_stopped_replica(old):
        yield Category.CHANGE, "started" if tasks.is_stopped_replica(old) else "stopped", ""
    elif new.status.state == api.TaskState.ASSIGNED > old.status.state:
        if notice := local_data.left_behind(tx, new):
            yield Category.FAILURE, "moved", notice
    elif tasks.is_wanted_job(old) and not (tasks.is_wanted_job(new) or tasks.is_terminal(new)):
        if moves.reason(old, node):
            note = task_notes.describe_move(new, new, tx)
            is_too_large = causes.of_move(old, node) is causes.Cause.MEMORY_LIMIT
            yield Category.FAILURE if is_too_large else Category.CHANGE, note.what, note.why
        elif reason := task_notes.node_loss_reason(new, node):
            yield Category.FAILURE, "lost", reason


def _of_run(new: api.Service, old: api.Service, tx: ReadTx) -> Iterator[_Happening]:
    """Describe the end of a scheduled job's run, unless that of a task already shows it."""
    if not runs.is_scheduled(old) or (before := runs.active(old)) is None:
        return
    same = (run for run in runs.read(new).entries if run.started_at and run.number == before.number)
    run, following = next(same, before), runs.active(new)
    if run.outcome == run.REPLACED and following:
        is_due = following.cause == run.SCHEDULE
        cause = "the next run was due" if is_due else "another run was requested"
        yield Category.FAILURE, "replaced", f"it had not ended when {cause}"
    is_shown = any(map(failures.has_failed, job_runs.list_tasks(tx, old)))
    if run.outcome in (run.FAILED, run.TIMED_OUT) and not is_shown:
        yield Category.FAILURE, "failed", describe_last(new)


def _of_service(new: api.Service, old: api.Service, tx: ReadTx) -> Iterator[_Happening]:
    before, after = old.spec.replicated.replicas, new.spec.replicated.replicas
    if stopping.is_stopped(new.spec) != stopping.is_stopped(old.spec):
        yield Category.CHANGE, "started" if stopping.is_stopped(old.spec) else "stopped", ""
    elif before != after:
        yield Category.CHANGE, "scaled", f"from {before} to {counted(after, 'replica')}"
    elif new.spec.task.force_update > old.spec.task.force_update:
        if not services.is_job(new) and revisions.is_same(new.spec, old.spec):
            yield Category.CHANGE, "restarted", ""
    elif services.update_paused(new) and not (services.update_paused(old) or services.is_job(new)):
        yield Category.CHANGE, "paused", "the update replaces no more replicas"
    yield from _of_run(new, old, tx)
