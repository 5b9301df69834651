"""Keep a node in a copied state directory away from the tasks of the original.

Each directory has its own supervisord. But Docker Engine and the lease guard identify a task by its
ID, which is the same in the copy.
"""

from swarmd.api import tasks
from swarmd.errors import CannotBootError
from swarmd.rules.lifecycle import node_loss
from swarmd.state import origin
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import TaskFile
from workers.agent.executors.docker import ownership


def separate_from_original(state_dir: StateDir) -> None:
    """Make a copy independent, or raise CannotBootError if it would control the same tasks."""
    if original := origin.find_original(state_dir):
        for row in TaskFile(state_dir).load().values():
            task = row.parse().task
            is_shared = node_loss.lease_seconds(task) or not tasks.is_host_process(task)
            if is_shared and tasks.has_started(task) and not tasks.is_terminal(task):
                raise CannotBootError(
                    f"{state_dir.root} is a copy of {original}, and would take over its task of"
                    f" {task.service_annotations.name}. Stop the original with"
                    " `swarmd stop --tasks`, and copy it again"
                )
        ownership.forget(state_dir)
    origin.stamp(state_dir)
