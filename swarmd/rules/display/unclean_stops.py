"""Describe the tasks that were stopped, but not gracefully."""

from swarmd import api
from swarmd.api.conditions import TaskCondition


def reason(new: api.Task, old: api.Task) -> str:
    """Return the reason if this change of a task is such a stop."""
    is_new = new.status.err and old.id and new.status.state != old.status.state
    return TaskCondition.UNCLEAN_STOP.detail(new.status) if is_new else ""


class Collector:
    """Collects them from events, because the tasks of a stopped service are deleted at once."""

    def __init__(self) -> None:
        self._names: dict[str, set[str]] = {}  # by reason

    def add(self, new: api.Task, old: api.Task) -> None:
        if text := reason(new, old):
            name = f"{new.service_annotations.name}.{new.slot or new.node_id}"
            self._names.setdefault(text, set()).add(name)

    def warnings(self) -> list[str]:
        return [
            f"{min(names)}{f' and {len(names) - 1} more' if len(names) > 1 else ''}: {text}"
            for text, names in self._names.items()
        ]
