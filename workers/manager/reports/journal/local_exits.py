"""The exits after which a node restarted a task itself, because no manager reacted."""

from swarmd import api
from swarmd.api import tasks, times


def find_new(new: api.Task, old: api.Task) -> list[api.TaskStatus.Exit]:
    """Return the exits that an update of a task reveals, oldest first."""
    if not new.status.local_exits or tasks.is_terminal(old):  # The store has the first exit.
        return []
    return [item for item in new.status.local_exits if item not in old.status.local_exits]


def as_task(task: api.Task, ended: api.TaskStatus.Exit) -> api.Task:
    """Return the task as it would have been stored at that exit."""
    earlier = api.Task()
    earlier.CopyFrom(task)
    earlier.status.CopyFrom(
        api.TaskStatus(
            timestamp=times.timestamp(ended.at),
            state=ended.state,
            message=ended.message,
            err=ended.err,
        )
    )
    earlier.desired_state = api.TaskState.RUNNING
    return earlier
