"""Whether a task's replacement can run on another node."""

from swarmd import api
from swarmd.api import tasks
from swarmd.rules.settings import options


def cannot_move(task: api.Task) -> bool:
    """Return whether a replacement for this task can only run on the same node."""
    is_global = tasks.belongs_to_service(task) and not tasks.belongs_to_job(task) and task.slot == 0
    return is_global or is_pinned(task)


def is_pinned(task: api.Task) -> bool:
    """Return whether `swarmd.pin` or a constraint ties the task to a single node."""
    return options.of_task(task).pin or bool(tasks.node_constraint(task.spec))
