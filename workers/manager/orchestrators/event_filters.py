"""Event predicates for the orchestrators. They run for every store change and must be cheap."""

from collections.abc import Callable
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.store import Deleted, Updated

_ASSIGNED: Final = api.TaskState.ASSIGNED
_RUNNING: Final = api.TaskState.RUNNING


def is_service_change(event: Any) -> bool:
    """Return whether a service was created or removed, or its spec or status changed."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object, event.old
    return bool(
        new.spec_version != old.spec_version
        or new.update_status != old.update_status
        or new.job_status != old.job_status
        or new.runs != old.runs
        or new.spec != old.spec
    )


def service_filter(has_mode: Callable[[api.Service], bool]) -> Callable[[Any], bool]:
    """Return `is_service_change` restricted to one service mode, which is immutable."""
    return lambda event: has_mode(event.object) and is_service_change(event)


def may_empty_slot(event: Any) -> bool:
    """Return whether a task event might require a new task. Most do not."""
    task: api.Task = event.object
    if not tasks.is_wanted(task):
        # The restart policy applies again if a node reports late how such a task ended.
        is_open = TaskLabel.NODE_LOST.read(task) or TaskLabel.AWAITS_BOOT.read(task)
        return is_open and isinstance(event, Updated) and event.old.status != task.status
    state = task.status.state
    # A node may go down just as the scheduler assigns a task to it.
    if state > _RUNNING or state == _ASSIGNED or isinstance(event, Deleted):
        return True
    return isinstance(event, Updated) and event.old.desired_state != task.desired_state


def is_job_task_exit(event: Any) -> bool:
    """Return whether a job task exited or was deleted, which may require a new task.

    Tasks that were shut down count too, because their node may have become eligible again.
    """
    task: api.Task = event.object
    if not tasks.belongs_to_job(task):
        return False
    if isinstance(event, Updated) and tasks.is_terminal(task) and not tasks.is_terminal(event.old):
        return True
    return tasks.is_wanted_job(task) and (isinstance(event, Deleted) or tasks.is_terminal(task))


def is_node_lost(event: Any) -> bool:
    """Return whether the update marked the node as down."""
    return nodes.is_down(event.object) and not nodes.is_down(event.old)


def is_node_change(event: Any) -> bool:
    """Return whether a node was added or removed, or changed in a way that affects placement."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object, event.old
    return bool(
        new.status.state != old.status.state
        or new.spec != old.spec
        or new.role != old.role
        or new.description != old.description
        or new.status.addr != old.status.addr
    )
