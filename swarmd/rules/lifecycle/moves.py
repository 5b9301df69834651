"""Moves, which replace a task without changing its service's spec.

A move is requested by a label on the task, or by draining its node. The replacement names the old
task in a label. The whole state is in the tasks, so any leader can continue a move.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import task_restarts
from swarmd.rules.settings import options

_MAX_FAILURES: Final = 3
_MAX_REJECTIONS: Final = 5  # by then, the scheduler has tried another node if there is one


class Reason(StrEnum):
    """The cause of a move."""

    DRAIN = "drain"
    RESTART = "restart"
    MEMORY = "memory"
    """A restart for memory. `reason` reports it as a restart."""
    REBALANCE = "rebalance"


class State(Enum):
    """The progress of a move."""

    WAITING = auto()
    MOVING = auto()
    DONE = auto()
    STOPPED = auto()
    """The task has stopped and has no replacement."""
    BLOCKED = auto()
    """The task has stopped, and no node can run its replacement."""
    CRASHED = auto()
    """The task has stopped, and its replacement failed within its `min_uptime`."""
    FAILED = auto()
    """The move was cancelled, and the task keeps running."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The state of a move, the error that delays or ended it, and the replacement."""

    state: State
    error: str = ""
    successor: api.Task | None = None


def is_draining(task: api.Task, node: api.Node | None) -> bool:
    """Return whether the task keeps running on a drained node until it has moved.

    Other tasks on such a node stop at once: global tasks, jobs and tasks that are still starting.
    """
    if not nodes.is_drained(node) or nodes.is_down(node):
        return False
    is_replica = task.slot > 0 and not tasks.belongs_to_job(task)
    return is_replica and task.desired_state == api.TaskState.RUNNING and tasks.is_running(task)


def reason(task: api.Task, node: api.Node | None) -> Reason | None:
    """Return why the task has to move, or None if it does not."""
    if is_draining(task, node):
        return Reason.DRAIN
    if not TaskLabel.MOVE.is_set(task):
        return None
    return Reason.REBALANCE if TaskLabel.MOVE.read(task) == Reason.REBALANCE else Reason.RESTART


def is_for_memory(task: api.Task) -> bool:
    """Return whether the task is replaced for its size, even if it has shrunk in the meantime."""
    is_requested = TaskCondition.MEMORY_EXCEEDED.holds(task.status)
    return is_requested or TaskLabel.MOVE.read(task) == Reason.MEMORY


def source_id(task: api.Task) -> str:
    """Return the ID of the task that this one replaces in a move, or ""."""
    return TaskLabel.MOVED_FROM.read(task)


def find_pair(slot: Iterable[api.Task]) -> tuple[api.Task, api.Task] | None:
    """Return the old task and its replacement, if a move keeps both in the slot."""
    wanted = {task.id: task for task in slot if tasks.is_wanted(task)}
    pairs = ((wanted[source_id(new)], new) for new in wanted.values() if source_id(new) in wanted)
    return next(pairs, None)


def slot_of(task: api.Task) -> int | str:
    """Return the slot number, or the node ID for a task of a global service."""
    return task.slot or task.node_id


def is_unschedulable(task: api.Task) -> bool:
    """Return whether the scheduler found no node, as opposed to waiting briefly for one."""
    status = task.status
    is_unassigned = status.state <= api.TaskState.PENDING
    return is_unassigned and bool(status.err) and not TaskCondition.WAITING.holds(status)


def keeps_failing(task: api.Task) -> bool:
    """Return whether so many of the task's predecessors have failed that a drain stops waiting."""
    return TaskLabel.RESTART_FAILURES.read(task) >= _MAX_FAILURES


def is_rejected(slot: Sequence[api.Task], all_nodes: Iterable[api.Node]) -> bool:
    """Return whether the slot's move is only retried on nodes that keep rejecting it."""
    if (pair := find_pair(slot)) is None:
        return False
    old, new = pair
    rejected = [task for task in slot if task.status.state == api.TaskState.REJECTED]
    if new not in rejected or not keeps_failing(new):
        return False
    tried = {task.node_id for task in rejected if source_id(task) == old.id}
    available = {node.id for node in all_nodes if nodes.can_take_tasks(node)}
    return available <= tried or TaskLabel.RESTART_FAILURES.read(new) > _MAX_REJECTIONS


def describe_failure(task: api.Task) -> str:
    """Return why a replacement ended."""
    return task.status.err or ("it exited" if tasks.is_terminal(task) else "its node was lost")


def outcome(old: api.Task, slot: Iterable[api.Task], node: api.Node | None) -> Outcome:
    """Return the progress of the move of `old`, given its node and the tasks of its slot."""
    by_id = {task.id: task for task in sorted(slot, key=tasks.created)}
    current = by_id.pop(old.id, None)
    later = [task for task in by_id.values() if tasks.created(task) > tasks.created(old)]
    successor = next((task for task in reversed(by_id.values()) if tasks.is_wanted_job(task)), None)
    errors = [task.status.err for task in later if task.status.err]
    error = errors[-1] if errors else ""
    if current is not None and tasks.is_wanted_job(current) and not tasks.is_terminal(current):
        if successor is not None:
            return Outcome(State.MOVING, error, successor)
        failure = "" if reason(current, node) else TaskLabel.MOVE_ERROR.read(current)
        return Outcome(State.FAILED if failure else State.WAITING, failure)
    is_reachable = node is not None and not nodes.is_down(node)
    if current is not None and tasks.is_assigned(current) and is_reachable:
        return Outcome(State.MOVING, "", successor)
    return _outcome_of_exit(later) or _outcome_after_stop(successor, error)


def _outcome_of_exit(replacements: Iterable[api.Task]) -> Outcome | None:
    """Return whether the first replacement that has exited, if any, outlasted its `min_uptime`."""
    for task in replacements:
        if options.of_task(task).min_uptime is None:
            continue
        if task.status.state == api.TaskState.COMPLETE or task_restarts.exited_after_start(task):
            return Outcome(State.DONE, "", task)
        is_failure = task.status.state in (api.TaskState.FAILED, api.TaskState.REJECTED)
        if is_failure and not tasks.is_excused(task):
            return Outcome(State.CRASHED, task.status.err, task)
    return None


def _outcome_after_stop(successor: api.Task | None, error: str) -> Outcome:
    if successor is None:
        return Outcome(State.STOPPED, error)
    if tasks.is_running(successor) or tasks.has_completed(successor):
        return Outcome(State.DONE, "", successor)
    if is_unschedulable(successor):
        return Outcome(State.BLOCKED, successor.status.err, successor)
    return Outcome(State.MOVING, error, successor)
