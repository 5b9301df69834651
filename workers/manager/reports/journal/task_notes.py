"""Journal notes inferred from the task changes in one transaction."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import conditions, nodes, services, tasks
from swarmd.api.enums import enum_name
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import defaults
from swarmd.rules.display import unclean_stops
from swarmd.rules.display.words import counted
from swarmd.rules.lifecycle import moves
from swarmd.store import Created, Deleted, ReadTx, Updated
from workers.manager.common import slots
from workers.manager.common.placement import causes, local_data
from workers.manager.reports.journal.entries import Note

_PENDING: Final = api.TaskState.PENDING
_ASSIGNED: Final = api.TaskState.ASSIGNED
_RUNNING: Final = api.TaskState.RUNNING
_COMPLETE: Final = api.TaskState.COMPLETE
_ORPHANED: Final = api.TaskState.ORPHANED
_REMOVE: Final = api.TaskState.REMOVE
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_RECORDED_STATES: Final = frozenset({_ASSIGNED, _ORPHANED})
_CRASH_LOOPING: Final = 3  # consecutive early failures
_Replica = tuple[str, slots.Key]


def is_relevant(event: Any) -> bool:
    """Return whether a task event may produce a note. This runs for every event: keep it cheap."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object, event.old
    if new.desired_state > _COMPLETE >= old.desired_state:
        return True
    status = new.status
    state = status.state
    if state >= _RUNNING and (new_local_restarts(new, old) or unclean_stops.reason(new, old)):
        return True
    if state in _RECORDED_STATES:
        return bool(state != old.status.state)
    return bool(state == _PENDING and status.err and status.err != old.status.err)


def describe_transaction(changes: Sequence[Any], tx: ReadTx) -> Iterable[Note]:
    """Yield the notes for one transaction. `tx` is a view of the store after it."""
    created = {
        _replica(tx, change.object): change.object
        for change in changes
        if isinstance(change, Created)
    }
    for change in changes:
        if isinstance(change, Updated):
            yield from _describe_update(change, created, tx)
        elif isinstance(change, Deleted):
            yield from _describe_deletion(change.object, tx)
    for task in created.values():  # new tasks that replace no other task
        yield task_note(task, "created", _creation_reason(task, tx.services.get(task.service_id)))


def _describe_update(
    change: Updated[api.Task], created: dict[_Replica, api.Task], tx: ReadTx
) -> Iterable[Note]:
    new, old = change.object, change.old
    if count := new_local_restarts(new, old):
        yield task_note(
            new, "restarted", f"{counted(count, 'time')} by its node, without a manager"
        )
    if reason := unclean_stops.reason(new, old):
        yield task_note(new, "stopped", reason)
    if new.desired_state > _COMPLETE >= old.desired_state:
        # A replacement that was prepared in advance is named in the event.
        successor = created.pop(_replica(tx, new), None) or tx.tasks.get(change.reason)
        if successor is not None and moves.source_id(successor) == new.id:
            yield describe_move(new, successor, tx)
        else:
            yield _describe_stop(new, successor, tx)
    elif new.status.state == _ASSIGNED > old.status.state:
        reasons = (local_data.left_behind(tx, new), change.reason)
        yield task_note(new, "placed", "; ".join(filter(None, reasons)))
    elif new.status.state == _ORPHANED > old.status.state:
        yield task_note(new, "orphaned", "its node was removed or was down for too long")
    elif new.status.state == _PENDING and new.status.err not in ("", old.status.err):
        yield task_note(new, "waits", new.status.err)


def new_local_restarts(new: api.Task, old: api.Task) -> int:
    count = conditions.local_restarts(new.status)
    return max(0, count - conditions.local_restarts(old.status)) if count else 0


def describe_move(task: api.Task, successor: api.Task, tx: ReadTx) -> Note:
    requested = TaskLabel.MOVE.read(task)
    if not requested:
        return task_note(task, "restarted", "its node is drained", task.node_id, successor)
    if requested == moves.Reason.REBALANCE:
        return task_note(task, "moved", "the service was rebalanced", successor=successor)
    if nodes.is_rebooting(tx.nodes.get(task.node_id)):
        return task_note(task, "moved", "its server is about to reboot", successor=successor)
    is_too_large = causes.of_move(task, None) is causes.Cause.MEMORY_LIMIT
    reason = "it exceeded its memory threshold" if is_too_large else "requested by user"
    return task_note(task, "restarted", reason, successor=successor)


def _describe_stop(task: api.Task, successor: api.Task | None, tx: ReadTx) -> Note:
    service = tx.services.get(task.service_id)
    node_loss = node_loss_reason(task, tx.nodes.get(task.node_id))
    node_id = task.node_id if node_loss else ""
    if successor is not None and tasks.was_skipped(task):
        return task_note(task, "moved", _exit_reason(task), successor=successor)
    if successor is None and tasks.was_stopped_by_shutdown(task):
        return task_note(task, "stopped", _exit_reason(task), node_id)
    is_restart = successor is not None and TaskLabel.RESTART_ATTEMPT.is_set(successor)
    if successor is not None and TaskLabel.UPDATE.is_set(successor) and not is_restart:
        return task_note(task, "replaced", _update_reason(successor, service), successor=successor)
    if successor is not None:
        reason = _exit_reason(task) or node_loss or "it was shut down"
        return task_note(
            task, "restarted", reason + _restart_suffix(successor, tx), node_id, successor
        )
    if service is not None and task.desired_state != _REMOVE and tasks.is_terminal(task):
        return task_note(task, "given up", f"{_exit_reason(task)}; {_no_restart_reason(task)}")
    return task_note(task, "stopped", _stop_reason(task, service, node_loss), node_id)


def _stop_reason(task: api.Task, service: api.Service | None, node_loss: str) -> str:
    if service is None:
        return "its service was removed"
    if task.desired_state == _REMOVE:
        return _removal_reason(service)
    return node_loss or _superseded_reason(task, service)


def _describe_deletion(task: api.Task, tx: ReadTx) -> Iterable[Note]:
    """Yield a note for a deleted task, unless it had already exited or was being stopped."""
    if task.desired_state > _COMPLETE or tasks.is_terminal(task):
        return
    if tx.services.get(task.service_id) is None and task.service_id:
        yield task_note(task, "removed", "its service was removed")
    elif task.node_id and tx.nodes.get(task.node_id) is None:
        yield task_note(task, "removed", "its node was removed", task.node_id)
    else:
        yield task_note(task, "removed", "requested by user")


def _creation_reason(task: api.Task, service: api.Service | None) -> str:
    if TaskLabel.UPDATE.is_set(task):
        return _update_reason(task, service)
    if moves.source_id(task):
        return "it replaces a running task"
    if tasks.has_completed(task):
        return task.status.message  # a rollback has skipped it
    if tasks.is_failure_hook(task):
        return f"run {task.job_iteration.index} failed"
    if services.is_per_node(service):
        return "its node has no task for this service"
    return "a slot is empty"


def _update_reason(task: api.Task, service: api.Service | None) -> str:
    is_rollback = service is not None and services.rolling_back(service)
    operation = "rollback" if is_rollback else "update"
    return f"{operation} to version {task.spec_version.index}"


def _exit_reason(task: api.Task) -> str:
    status = task.status
    if tasks.was_stopped_by_shutdown(task):
        return "its node was shut down"
    if status.state in _FAILED:
        state = tasks.state_name(status.state).lower()
        error = status.err or f"exit code {status.container.exit_code}"
        return f"{state}: {' '.join(error.split())}"
    return "completed" if status.state == _COMPLETE else ""


def node_loss_reason(task: api.Task, node: api.Node | None) -> str:
    if not task.node_id:
        return ""
    if node is None:
        return "its node was removed"
    if nodes.is_down(node):
        return "its node is down"
    return "its node is drained" if nodes.is_drained(node) else ""


def _restart_suffix(successor: api.Task, tx: ReadTx) -> str:
    """Describe why a restart is delayed. Numbers are omitted so that notes can be merged."""
    breaker = tx.breakers.get(successor.service_id)
    if breaker is not None and breaker.state:
        return "; held"
    failures = TaskLabel.RESTART_FAILURES.read(successor)
    return "; crash-looping" if failures >= _CRASH_LOOPING else ""


def _removal_reason(service: api.Service) -> str:
    if services.is_job(service):
        return "it belongs to an earlier run of the job"
    return f"the service was scaled down to {counted(service.spec.replicated.replicas, 'replica')}"


def _no_restart_reason(task: api.Task) -> str:
    restart = task.spec.restart
    condition = defaults.restart_condition(task.spec)
    if restart.max_attempts and condition != api.RestartPolicy.RestartCondition.NONE:
        return f"not restarted: reached the limit of {counted(restart.max_attempts, 'restart')}"
    name = enum_name(api.RestartPolicy.RestartCondition, condition).lower().replace("_", "-")
    return f"not restarted: the restart condition is {name}"


def _superseded_reason(task: api.Task, service: api.Service) -> str:
    if task.spec_version.index != service.spec_version.index:
        return f"superseded by the update to version {service.spec_version.index}"
    if services.is_per_node(service):
        return "its node is no longer eligible"
    return "replaced by another task"


def _replica(tx: ReadTx, task: api.Task) -> _Replica:
    return task.service_id, slots.key(tx.services.get(task.service_id), task)


def task_note(
    task: api.Task, action: str, reason: str, node_id: str = "", successor: api.Task | None = None
) -> Note:
    return Note(
        what=action,
        why=reason,
        service_id=task.service_id,
        service_name=task.service_annotations.name,
        node_id=node_id,
        task_id=task.id,
        slot=task.slot,
        task_node_id=task.node_id,
        successor_id="" if successor is None else successor.id,
    )
