"""Support `supervisorctl restart` and memmon, which stop a program and then start it.

A task that an operator has stopped is held back briefly before its end is reported. If a start
follows, the agent runs the same task again, and the start command waits for the new process.
Otherwise the task fails, and its restart policy applies.
"""

import time
from collections.abc import Callable, Iterable
from typing import Any, Final

from supervisor.states import ProcessStates

POLL_SECONDS: Final = 0.1
_HOLD_POLLS: Final = 30  # Counted instead of timed, so that a stalled host does not use them up.
_AGENT_TIMEOUT: Final = 60.0


class HeldTasks:
    """The tasks that an operator has stopped and may be about to start."""

    def __init__(self, supervisord: Any) -> None:
        self._supervisord = supervisord
        self._polls_left: dict[str, int] = {}
        self._next_poll = 0.0

    def __bool__(self) -> bool:
        return bool(self._polls_left)

    def add(self, task_id: str) -> None:
        self._polls_left[task_id] = _HOLD_POLLS

    def discard(self, task_id: str) -> bool:
        """Stop holding a task, and return whether it was held."""
        return self._polls_left.pop(task_id, None) is not None

    def expired(self) -> list[str]:
        """Return the tasks whose start is overdue. Call this every POLL_SECONDS."""
        now = time.monotonic()
        if now < self._next_poll:
            return []
        self._next_poll = now + POLL_SECONDS / 2
        # `restart web:*` starts the first program only after the last one has stopped.
        if any(map(_is_stopping_for_operator, self._processes())):
            self._polls_left = dict.fromkeys(self._polls_left, _HOLD_POLLS)
        self._polls_left = {task_id: left - 1 for task_id, left in self._polls_left.items()}
        return [task_id for task_id, left in self._polls_left.items() if left <= 0]

    def _processes(self) -> Iterable[Any]:
        groups = self._supervisord.process_groups.values()
        return (process for group in groups for process in group.processes.values())


def _is_stopping_for_operator(process: Any) -> bool:
    is_stopping: bool = process.state == ProcessStates.STOPPING
    return is_stopping and getattr(process, "stopped_by_operator", True)


class PendingRestart:
    """The progress of a restart, which supervisord polls through the process that was stopped."""

    def __init__(self, find_current: Callable[[], Any]) -> None:
        self._find_current = find_current
        self._deadline = time.monotonic() + _AGENT_TIMEOUT

    def state(self, stopped: Any) -> int:
        """Return the state of the new process, or FATAL if the agent has not started one."""
        current = self._find_current()
        if current is not None and current is not stopped and current.laststart:
            return int(current.state)
        is_overdue = time.monotonic() > self._deadline
        return int(ProcessStates.FATAL if is_overdue else ProcessStates.STARTING)
