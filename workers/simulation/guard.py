"""A simulated lease guard, which survives an agent restart but not a power loss."""

import asyncio

from swarmd import api
from workers.simulation.fakes.supervisord import Supervisord


class SimulatedGuard:
    """The `Guard` of one host. It kills a task at the last permitted moment."""

    def __init__(self, supervisord: Supervisord) -> None:
        self._supervisord = supervisord
        self._loop = asyncio.get_running_loop()
        self._deadlines: dict[str, float] = {}

    def lose_power(self) -> None:
        self._deadlines.clear()

    def now(self) -> float:
        return self._loop.time()

    def deadline(self, task_id: str) -> float | None:
        return self._deadlines.get(task_id)

    def check(self, task: api.Task) -> None:
        """Accept every task."""

    def add(self, task: api.Task, deadline: float) -> None:
        self.extend(task.id, deadline)

    def extend(self, task_id: str, deadline: float) -> float:
        self._deadlines[task_id] = deadline
        self._loop.call_later(max(0.0, deadline - self.now()), self._expire, task_id, deadline)
        return deadline

    def remove(self, task_id: str) -> None:
        self._deadlines.pop(task_id, None)

    async def ensure_running(self) -> None:
        """Do nothing, because this guard cannot exit."""

    def _expire(self, task_id: str, deadline: float) -> None:
        if self._deadlines.get(task_id) == deadline:
            self._supervisord.apply("killTasks", [task_id])
