"""Describe removed tasks whose log lines were recently sent to a client.

`docker service logs` inspects the task of each line to print its slot, and stops if that fails.
Each user with a role finds only the tasks whose lines that user received.
"""

from collections import OrderedDict
from typing import Final

from swarmd import api
from swarmd.rules.runtime.log_blocks import Origin

_MAX_TASKS: Final = 50_000
_recent: Final[OrderedDict[tuple[str, str], tuple[str, str, int]]] = OrderedDict()


def remember(user: str, message: api.LogMessage) -> None:
    """Record the task of a log line if it has been removed."""
    slot, context = Origin.of(message).removed_slot, message.context
    if slot is None:
        return
    _recent[user, context.task_id] = context.service_id, context.node_id, slot
    _recent.move_to_end((user, context.task_id))
    if len(_recent) > _MAX_TASKS:
        _recent.popitem(last=False)


def find(user: str, task_id: str) -> api.Task | None:
    """Return what is known about a removed task."""
    if (user, task_id) not in _recent:
        return None
    service_id, node_id, slot = _recent[user, task_id]
    return api.Task(
        id=task_id,
        service_id=service_id,
        node_id=node_id,
        slot=slot,
        desired_state=api.TaskState.REMOVE,
        status=api.TaskStatus(state=api.TaskState.REMOVE, message="removed"),
    )
