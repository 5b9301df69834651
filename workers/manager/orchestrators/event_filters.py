"""Which changes are worth a look (pure): asked for each change in the store, so cheap."""

from collections.abc import Callable
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.store import Deleted, Updated

_ASSIGNED: Final = api.TaskState.ASSIGNED
_RUNNING: Final = api.TaskState.RUNNING


def is_service_change(event: Any) -> bool:
    """A service came, went, or is asked for something else than before."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object, event.old
    return bool(
        new.spec_version != old.spec_version
        or new.update_status != old.update_status
        or new.job_status != old.job_status
        or new.spec != old.spec
    )


def service_filter(is_mine: Callable[[api.Service], bool]) -> Callable[[Any], bool]:
    """`is_service_news` of those of one mode, which no service changes."""
    return lambda event: is_mine(event.object) and is_service_change(event)


def may_need_restart(event: Any) -> bool:
    """A cheap first look at a task's change: most of them are of no interest here."""
    task: api.Task = event.object
    if not tasks.is_wanted(task):
        return False
    state = task.status.state
    # A node may go down while the scheduler has a task on the way to it.
    return state > _RUNNING or state == _ASSIGNED or _just_started(event)


def is_job_task_exit(event: Any) -> bool:
    """Any end of a job's task: it may make room for another, or need a restart.

    One that was told to stop may leave a node that can take another by now.
    """
    task: api.Task = event.object
    if not tasks.is_of_job(task):
        return False
    if isinstance(event, Updated) and tasks.is_terminal(task) and not tasks.is_terminal(event.old):
        return True
    return tasks.is_wanted_job(task) and (isinstance(event, Deleted) or tasks.is_terminal(task))


def is_node_lost(event: Any) -> bool:
    """Whether the node of this update went down with it."""
    return nodes.is_down(event.object) and not nodes.is_down(event.old)


def _just_started(event: Any) -> bool:
    return isinstance(event, Updated) and event.old.desired_state != event.object.desired_state


def is_node_change(event: Any) -> bool:
    """Whether a node came, went, or may have other tasks now; a heartbeat alone changes nothing."""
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
