"""Journal notes for the events that a user would name, such as a crash or a restart.

Deployments need no notes, because the history of revisions has them.
"""

from collections.abc import Iterator
from typing import Any

from swarmd import api
from swarmd.api import conditions, services, tasks, times
from swarmd.api.display import unclean_stops
from swarmd.api.display.words import counted
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import moves, stopping
from swarmd.api.releases import revisions
from swarmd.api.replicas import failures
from swarmd.store import Event, ReadTx, Updated, by
from workers.manager.journal import task_notes
from workers.manager.journal.entries import Category, Note
from workers.manager.placement import local_data

_Happening = tuple[Category, str, str]


def is_relevant(event: Any) -> bool:
    """Return whether the update of a task may be an event that the trace lacks."""
    if tasks.is_stopped_replica(event.object) != tasks.is_stopped_replica(event.old):
        return True
    new, old = event.object.status, event.old.status
    if new.state == api.TaskState.RUNNING:
        return conditions.is_unhealthy(new) != conditions.is_unhealthy(old)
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
        has_ended = tasks.is_running(old) and tasks.is_terminal(new)
        uptime = times.seconds(new.status.timestamp) - times.seconds(old.status.timestamp)
        for category, what, why in (*_of_status(new, old), *_of_decision(new, old, tx)):
            note = task_notes.task_note(new, what, why)
            yield note._replace(category=category, uptime_seconds=max(0.0, uptime) * has_ended)


def _of_status(new: api.Task, old: api.Task) -> Iterator[_Happening]:
    if count := task_notes.new_local_restarts(new, old):
        yield Category.FAILURE, "exited", f"{counted(count, 'time')} while no manager was reachable"
    if reason := unclean_stops.reason(new, old):
        yield Category.CHANGE, "killed", reason
    elif tasks.is_terminal(new) and not tasks.is_terminal(old):
        if tasks.is_wanted_job(old) and not tasks.was_skipped(new):
            yield _describe_exit(new)
    elif conditions.is_unhealthy(new.status) and not conditions.is_unhealthy(old.status):
        yield Category.FAILURE, "unhealthy", new.status.err
    elif conditions.is_unhealthy(old.status) and tasks.is_serving(new):
        yield Category.CHANGE, "healthy", ""
    elif moves.is_unschedulable(new) and new.status.err != old.status.err:
        yield Category.CHANGE, "pending", new.status.err


def _describe_exit(task: api.Task) -> _Happening:
    is_job, error = tasks.belongs_to_job(task), task.status.err or task.status.message
    if tasks.was_stopped_by_shutdown(task):
        return Category.CHANGE, "stopped", "its server was shut down"
    if not tasks.has_outcome(task):
        return Category.FAILURE, "lost", error
    if failures.has_failed(task):
        return Category.FAILURE, "crashed" if failures.has_crashed(task) else "failed", error
    if runs.is_failure_hook(task):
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
            yield Category.CHANGE, note.what, note.why
        elif reason := task_notes.node_loss_reason(new, node):
            yield Category.FAILURE, "lost", reason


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
    elif runs.has_failed(new) and not runs.has_failed(old):
        run = services.job_iteration(new)
        own = (
            task for task in tx.tasks.find(by.service(new.id)) if task.job_iteration.index == run
        )
        if not any(map(failures.has_failed, own)):  # as after a timeout
            yield Category.FAILURE, "failed", new.update_status.message
