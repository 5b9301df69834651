"""Present tasks to supervisorctl and event listeners."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Final

from supervisor.process import Subprocess


class ProcessTable(dict[str, Any]):
    """The processes of a group by name.

    Tasks that have ended are not listed, or they would make `supervisorctl status` fail on a
    healthy node. Commands such as `tail` still find them by name.
    """

    def __init__(self, group_name: str) -> None:
        super().__init__()
        self._prefix = f"{group_name}."
        self.ended: dict[str, Any] = {}

    def get(self, name: str, default: Any = None, /) -> Any:
        """Find a process by its name in the group, or by its name in events."""
        for key in (name, name.removeprefix(self._prefix)):
            for processes in (self, self.ended):
                if key in processes:
                    return processes[key]
        return default

    def hide(self, name: str) -> None:
        if name in self:
            self.ended[name] = self.pop(name)

    def discard(self, name: str) -> None:
        self.pop(name, None)
        self.ended.pop(name, None)

    def all(self) -> list[Any]:
        """Return the processes, including those that have ended."""
        return [*self.values(), *self.ended.values()]


def _with_task_name(event_class: Callable[..., Any]) -> Callable[..., Any]:
    def create(process: Any, from_state: int, expected: bool) -> Any:
        view = SimpleNamespace(
            config=SimpleNamespace(name=f"{process.group.config.name}.{process.config.name}"),
            group=process.group,
            pid=process.pid,
            backoff=process.backoff,
        )
        return event_class(view, from_state, expected)

    return create


EVENTS: Final = {state: _with_task_name(event) for state, event in Subprocess.event_map.items()}
"""Event factories that report SERVICE.SLOT.ID as the process name, for subjects of crash mails."""
