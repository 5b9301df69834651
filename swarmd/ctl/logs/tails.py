"""Limit `logs --tail` to the last lines of each replica. Nodes send those of each of its tasks."""

from collections import Counter
from collections.abc import Iterable, Iterator

from swarmd import api
from swarmd.rules.runtime import task_logs


class ReplicaTails:
    """A filter for the messages that were written before the command."""

    def __init__(self, count: int, tasks: Iterable[api.Task]) -> None:
        self._count = count
        self._slots = {task.id: task.slot for task in tasks}

    def __call__(self, backlog: Iterable[api.LogMessage]) -> Iterator[api.LogMessage]:
        kept, lines, seen = [], Counter[object](), set()
        for message in reversed(list(backlog)):
            context = message.context
            slot = self._slots.get(context.task_id) or task_logs.removed_slot(message)
            replica, stream = (context.service_id, slot or context.node_id), message.stream
            # The other messages are the first fragments of a line that has been counted.
            if message.data.endswith(b"\n") or (context.task_id, stream) not in seen:
                lines[replica] += 1
            seen.add((context.task_id, stream))
            if lines[replica] <= self._count:
                kept.append(message)
        return reversed(kept)
