"""The cause for which a task has to be replaced, derived from the stored objects."""

from enum import Enum, auto
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import moves
from swarmd.rules.replicas.releases import has_release
from workers.manager.common.placement.dirty import is_dirty


class Cause(Enum):
    """Why a task has to be replaced."""

    CRASH = auto()
    """The task exited, failed its health check or was rejected."""
    NODE_LOSS = auto()
    """The task stopped with its node, or its node can no longer keep it."""
    MOVE = auto()
    """The task's node is drained, or its service is rebalanced."""
    MEMORY_LIMIT = auto()
    RESTART = auto()
    """A user restarted the task or its service."""
    RELEASE = auto()
    ROLLBACK = auto()


ENDED: Final = frozenset({Cause.CRASH, Cause.NODE_LOSS})
"""The causes for which the task does not keep running until it has a replacement."""


def find(task: api.Task, service: api.Service, node: api.Node | None) -> Cause | None:
    """Return why a task that should run has to be replaced, or None if it does not."""
    if tasks.is_terminal(task):
        if services.is_job(service) and task.status.state == api.TaskState.COMPLETE:
            return None
        return Cause.NODE_LOSS if tasks.was_interrupted(task) else Cause.CRASH
    if services.is_job(service):
        is_lost = (
            has_lost_node(task, node) if services.is_per_node(service) else nodes.is_down(node)
        )
        return Cause.NODE_LOSS if is_lost else None
    if has_lost_node(task, node):
        return Cause.NODE_LOSS
    if cause := of_move(task, node):
        return cause
    return of_update(task, service) if is_dirty(service, task, node) else None


def has_lost_node(task: api.Task, node: api.Node | None) -> bool:
    """Return whether the task's node is down or removed, or drained before the task could move."""
    if not task.node_id or nodes.can_keep_tasks(node):
        return False
    return not moves.is_draining(task, node)


def was_lost(task: api.Task, node: api.Node | None) -> bool:
    """Return whether the task ended with its node or engine, even if it is shut down by now."""
    is_lost = TaskLabel.NODE_LOST.read(task) or has_lost_node(task, node)
    return tasks.was_interrupted(task) or (is_lost and not tasks.has_outcome(task))


def of_move(task: api.Task, node: api.Node | None) -> Cause | None:
    """Return why the task is replaced with the same spec, or None if no move was requested."""
    reason = moves.reason(task, node)
    if reason is not moves.Reason.RESTART:
        return None if reason is None else Cause.MOVE
    return Cause.MEMORY_LIMIT if moves.is_for_memory(task) else Cause.RESTART


def of_update(task: api.Task, service: api.Service) -> Cause:
    """Return why an update replaces an outdated task."""
    if returns_to_older_version(service):
        return Cause.ROLLBACK
    # Docker encodes a restart as a change of this counter alone. A changed option raises it too.
    is_forced = service.spec.task.force_update != task.spec.force_update
    return Cause.RESTART if is_forced and has_release(task, service.spec) else Cause.RELEASE


def returns_to_older_version(service: api.Service) -> bool:
    """Return whether a rollback is in progress, except for one that undoes a rollback."""
    return services.rolling_back(service) and (
        not service.HasField("previous_spec")
        or service.spec_version.index < service.previous_spec_version.index
    )
