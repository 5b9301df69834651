"""The pending tasks that wait for the node with their data. A new leader starts each wait again."""

from swarmd import api
from swarmd.api import nodes, times
from swarmd.api.conditions import TaskCondition
from swarmd.common.clock import Clock
from swarmd.store import ReadTx
from workers.manager.common.placement import hosts, local_data


class DataWaits:
    """The monotonic times at which the waits began and end, by task ID."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._started: dict[str, float] = {}
        self._deadlines: dict[str, float] = {}

    def hold(self, tx: ReadTx, task: api.Task, node: api.Node, obstacle: str) -> str:
        """Return why a task waits for a node that cannot take it, or "" if it may leave.

        Only the wait through an outage is limited. A node that is full, paused or being rebooted by
        a roll keeps the task.
        """
        data_node_id = local_data.node_id(tx, task)
        if not data_node_id or hosts.node_for(tx, data_node_id, task) != node.id:
            return ""
        if not local_data.may_return(task, node) or local_data.is_crowded_out(tx, task, node):
            return ""
        limit = ""
        if local_data.is_in_outage(task, node) and not nodes.is_rebooting(node):
            now = self._clock.monotonic()
            seconds = local_data.wait_seconds(tx.services.get(task.service_id))
            deadline = self._started.setdefault(task.id, now) + seconds
            if deadline <= now:
                return ""
            self._deadlines[task.id] = deadline
            limit = f" for up to {times.format_duration(seconds)}"
        else:
            self.discard(task.id)
        if len(tx.nodes) == 1:
            return TaskCondition.ONLY_NODE.text(node.description.hostname or node.id, obstacle)
        return TaskCondition.PINNED.text(
            f"{node.description.hostname or node.id} ({nodes.why_unavailable(node) or obstacle})"
            f"{limit} because its data is there; to let it move without its files:"
            f" swarmctl node drain {node.id}"
        )

    def discard(self, task_id: str) -> None:
        self._started.pop(task_id, None)
        self._deadlines.pop(task_id, None)

    def seconds_left(self) -> float | None:
        """Return the time until the next wait ends, or None if no task waits."""
        first = min(self._deadlines.values(), default=None)
        return None if first is None else max(0.0, first - self._clock.monotonic())

    def expire(self) -> bool:
        """Forget the deadlines that have passed, and return whether there were any."""
        now, count = self._clock.monotonic(), len(self._deadlines)
        self._deadlines = {key: due for key, due in self._deadlines.items() if due > now}
        return len(self._deadlines) < count
