"""Stop containers that are started again after their task has exited.

Such a container would otherwise run alongside the task's replacement.
"""

import asyncio
from operator import methodcaller
from typing import Final

from swarmd.logs import fields, get_logger
from workers.agent.executors.docker.container import TASK_ID_LABEL
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.errors import ExecutorError

log = get_logger(__name__)

_STOP_TIMEOUT: Final = 10  # seconds


class RestartGuard:
    """A monitor for exited tasks whose containers still exist."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._exited: set[str] = set()
        self._pending: set[str] = set()
        self._changed = asyncio.Event()
        engine.on_change(self._schedule_check)

    def add(self, task_id: str) -> None:
        """Monitor a task. Check it immediately, because it may already be running again."""
        if task_id not in self._exited:
            self._exited.add(task_id)
            self._schedule_check(task_id)

    def discard(self, task_id: str) -> None:
        self._exited.discard(task_id)

    async def run(self) -> None:
        """Check changed containers until cancelled."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            while self._pending:
                try:
                    await self._stop_if_running(self._pending.pop())
                except ExecutorError as error:
                    log.debug("cannot inspect an exited container", extra=fields(reason=error))

    async def _stop_if_running(self, task_id: str) -> None:
        label = f"{TASK_ID_LABEL}={task_id}"
        running = await self._engine.call(
            lambda client: client.containers(filters={"label": [label]})
        )
        if task_id not in self._exited:
            return  # the agent has restarted the task in the meantime
        for container in running:
            extra = fields(container=container["Names"][0])
            log.warning(
                "stopping a container that was started again after its task ended", extra=extra
            )
            await self._engine.call(methodcaller("stop", container["Id"], _STOP_TIMEOUT))

    def _schedule_check(self, task_id: str) -> None:
        if task_id in self._exited:
            self._pending.add(task_id)
            self._changed.set()
