"""The store changes that carry out a decision about a task."""

from random import Random

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle.moves import describe_failure, is_draining
from swarmd.store import ReadTx, WriteTx
from workers.manager.common import slots
from workers.manager.common.placement import affinity
from workers.manager.orchestrators import drain_order, moves
from workers.manager.orchestrators.decision import Action, Situation, decide
from workers.manager.orchestrators.replica_restarts import replacements


def observe(
    tx: ReadTx, task: api.Task, service: api.Service, *, delay_passed: bool = False
) -> Situation:
    """Read a task's situation. `delay_passed` is whether its node-loss delay has ended."""
    slot = slots.of(tx, service, task)
    return Situation(
        task,
        service,
        tx.nodes.get(task.node_id),
        slot,
        affinity.wait_message(tx, task, delay_passed=delay_passed),
        any(_must_leave(tx, other, task) for other in slots.desired(slot)),
        drain_order.is_global_dependency(tx, task, service),
    )


def _must_leave(tx: ReadTx, old: api.Task, ended: api.Task) -> bool:
    node = tx.nodes.get(old.node_id)
    return is_draining(old, node) or (nodes.is_rebooting(node) and tasks.was_skipped(ended))


def apply(
    tx: WriteTx, task_id: str, now: float, rng: Random, *, delay_passed: bool = False
) -> Action:
    """Decide a task's fate and carry it out. The mover and the updater do so in their own time."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None:
        return Action.LEAVE
    case = observe(tx, task, service, delay_passed=delay_passed)
    action = decide(case)
    if action is Action.KEEP or (services.is_job(service) and _is_kept(task)):
        _set_error(tx, task, case.wait_message)
    if action is Action.STOP:
        replacements.shut_down(tx, task_id)
    elif action is Action.RETIRE:
        replacements.retire(tx, task)
    elif action is Action.REPLACE:
        replacements.replace(tx, task, service, now, rng)
    elif action is Action.RETRY_MOVE and (pair := case.interrupted_move):
        moves.retry(tx, pair, service, now, rng)
    elif action is Action.CANCEL_MOVE and (pair := case.interrupted_move):
        moves.cancel(tx, pair[0].id, f"its replacement failed: {describe_failure(pair[1])}")
    if action in (Action.STOP, Action.RETIRE) and nodes.is_down(case.node):
        _mark_lost(tx, task_id)
    return action


def _mark_lost(tx: WriteTx, task_id: str) -> None:
    task = tx.tasks.copy(task_id)
    if not tasks.is_terminal(task):
        TaskLabel.NODE_LOST.write(task, True)
        tx.tasks.update(task)


def _is_kept(task: api.Task) -> bool:
    return tasks.is_wanted_job(task) and TaskCondition.KEPT.holds(task.status)


def _set_error(tx: WriteTx, task: api.Task, error: str) -> None:
    """Explain why a task waits. The agent overwrites the explanation when it reconnects."""
    if task.status.err != error:
        task = tx.tasks.copy(task.id)
        task.status.err = error
        tx.tasks.update(task)
