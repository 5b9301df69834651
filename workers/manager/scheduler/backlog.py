"""The queue of pending tasks, grouped by service and spec version."""

from collections.abc import Iterator, Sequence

from swarmd import api
from workers.manager.scheduler.node_info import GroupKey, group_key, is_desired


class Backlog:
    """Pending tasks, and the groups that are due for a scheduling attempt.

    A group that did not fit is retried when it changes, a node changes or a task exits.
    """

    def __init__(self) -> None:
        self._groups: dict[GroupKey, dict[str, api.Task]] = {}
        self._keys: dict[str, GroupKey] = {}
        self._due: dict[
            GroupKey, None
        ] = {}  # an ordered set, so groups are scheduled in FIFO order

    def __len__(self) -> int:
        return len(self._keys)

    def put(self, task: api.Task) -> None:
        """Add or update a task. Its group becomes due unless only the status changed."""
        key = group_key(task)
        group = self._groups.setdefault(key, {})
        before = group.get(task.id)
        group[task.id] = task
        self._keys[task.id] = key
        if before is None or is_desired(before) != is_desired(task):
            self._due[key] = None

    def get_if_due(self, task_id: str) -> api.Task | None:
        """Return a task if it is present and its group is due."""
        key = self._keys.get(task_id)
        return self._groups[key][task_id] if key is not None and key in self._due else None

    def drop(self, task_id: str) -> None:
        """Remove a task if it is present."""
        key = self._keys.pop(task_id, None)
        if key is None:
            return
        group = self._groups[key]
        del group[task_id]
        if not group:
            del self._groups[key]
            self._due.pop(key, None)

    def retry_all(self) -> None:
        """Mark every group as due."""
        self._due |= dict.fromkeys(self._groups)

    def take_due(self) -> Iterator[Sequence[api.Task]]:
        """Yield each due group once. Its tasks stay in the backlog until they are dropped."""
        due, self._due = self._due, {}
        for key in due:
            if group := self._groups.get(key):
                yield list(group.values())
