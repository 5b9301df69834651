"""The store changes that request, begin and end a move. See `swarmd.rules.lifecycle.moves`.

Each change verifies its preconditions, because the slot may have changed since it was planned.
"""

from collections.abc import Collection, Sequence
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.rules.lifecycle import moves
from swarmd.rules.lifecycle.moves import Reason
from swarmd.rules.replicas import overlap, traits
from swarmd.store import ReadTx, WriteTx
from workers.manager.common import slots
from workers.manager.common.placement import affinity
from workers.manager.orchestrators import new_task, update_plan
from workers.manager.orchestrators.replica_restarts import replacements, restart_policy
from workers.manager.orchestrators.replica_restarts.replacements import shut_down
from workers.manager.orchestrators.versions import Purpose

_MAX_ERROR_CHARS: Final = 500


def request(tx: WriteTx, task_id: str, reason: Reason, node_id: str = "") -> None:
    """Request a task's replacement, preferably on the given node. Raise if it is not possible."""
    task = tx.tasks.get(task_id)
    if task is None:
        raise NotFoundError("task", task_id)
    service = tx.services.get(task.service_id)
    problem = ""
    if service is None or services.is_job(service):
        problem = "it does not belong to a replicated or global service"
    elif not tasks.is_wanted(task):
        problem = "it has been shut down"
    elif nodes.is_down(tx.nodes.get(task.node_id)):
        problem = "its node is down"
    elif task != slots.oldest_first(slots.desired(slots.of(tx, service, task)))[0]:
        problem = "it is still taking over from an older task"
    if problem:
        raise FailedPreconditionError(f"cannot replace task {tasks.name(task)}: {problem}")
    if TaskLabel.MOVE.is_set(task):
        return
    task = tx.tasks.copy(task_id)
    TaskLabel.MOVE_ERROR.clear(task)
    TaskLabel.MOVE.write(task, reason)
    if node_id:
        TaskLabel.MOVE_TO.write(task, node_id)
    tx.tasks.update(task)


def begin(
    tx: WriteTx, task_id: str, known: Collection[str], now: float, rng: Random, *, stop: bool
) -> None:
    """Create the replacement, and shut down the slot's other tasks, whose IDs are `known`.

    The old task keeps running as long as the update order allows, unless `stop` is set.
    """
    old = tx.tasks.get(task_id)
    service = tx.services.get(old.service_id) if old is not None else None
    if old is None or service is None or moves.reason(old, tx.nodes.get(old.node_id)) is None:
        return
    wanted = [task.id for task in slots.desired(slots.of(tx, service, old))]
    if set(wanted) != set(known) or nodes.is_down(tx.nodes.get(old.node_id)):
        return
    replacement = _build(tx, old, service, now, rng)
    starts_first = update_plan.starts_first(service, [old])
    can_overlap = starts_first or overlap.allows(overlap.Occasion.PREPARE, traits.of_task(old))
    keeps_old = not stop and tasks.is_running(old) and can_overlap
    if keeps_old and not starts_first:
        TaskLabel.REPLACES.write(replacement, old.id)
    for other_id in wanted:
        if other_id != old.id or not keeps_old:
            shut_down(tx, other_id)
    new_task.put(tx, replacement, service)


def stop_and_replace(
    tx: WriteTx, wanted: Sequence[api.Task], service: api.Service, now: float, rng: Random
) -> None:
    """Shut down a slot's tasks at once, even on a node that is down, and replace the first."""
    replacement = _build(tx, wanted[0], service, now, rng)
    for task in wanted:
        replacements.retire(tx, task)
    new_task.put(tx, replacement, service)


def finish(tx: WriteTx, old_id: str, replacement: api.Task) -> None:
    """Stop the old task, unless the state of its replacement has changed in the meantime."""
    new = tx.tasks.get(replacement.id)
    if new is not None and tasks.is_wanted(new) and new.status.state == replacement.status.state:
        shut_down(tx, old_id, new.id)


def cancel(tx: WriteTx, task_id: str, error: str) -> None:
    """Keep the old task, shut down its replacement and record the error."""
    old = tx.tasks.get(task_id)
    service = tx.services.get(old.service_id) if old is not None else None
    if old is None or service is None or not tasks.is_wanted(old):
        return
    if pair := moves.find_pair(slots.of(tx, service, old)):
        shut_down(tx, pair[1].id)
    old = tx.tasks.copy(task_id)
    TaskLabel.MOVE.clear(old)
    TaskLabel.MOVE_TO.clear(old)
    TaskLabel.MOVE_ERROR.write(old, error[:_MAX_ERROR_CHARS])
    tx.tasks.update(old)


def retry(
    tx: WriteTx, pair: tuple[api.Task, api.Task], service: api.Service, now: float, rng: Random
) -> None:
    """Create another replacement. The restart policy does not apply, since the old task runs."""
    old, failed = pair
    replacement = _build(tx, old, service, now, rng)
    if tasks.was_skipped(failed):
        affinity.inherit(replacement, failed)
    if TaskLabel.REPLACES.is_set(failed):
        TaskLabel.REPLACES.write(replacement, old.id)
    node = tx.nodes.get(failed.node_id)
    restart_policy.mark(replacement, restart_policy.next_restart(failed, replacement, node, rng))
    shut_down(tx, failed.id)
    new_task.put(tx, replacement, service)


def _build(tx: ReadTx, old: api.Task, service: api.Service, now: float, rng: Random) -> api.Task:
    task = replacements.build_replacement(tx, old, service, now, rng, purpose=Purpose.MOVE)
    task.desired_state = api.TaskState.READY
    TaskLabel.MOVED_FROM.write(task, old.id)
    if not task.node_id and tasks.is_running(old) and not affinity.has_pins(service):
        preferred = TaskLabel.MOVE_TO.read(old) or old.node_id
        TaskLabel.PREVIOUS_NODE.write(task, preferred)
    return task
