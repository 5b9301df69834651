"""Keeps down what ended: a container that is started again would run beside its successor."""

import asyncio
from operator import methodcaller
from typing import Final

from swarmd.logs import fields, get_logger
from workers.agent.executors.docker.container import TASK_ID_LABEL
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.errors import ExecutorError

log = get_logger(__name__)

_STOPS_WITHIN: Final = 10  # seconds


class RestartGuard:
    """The tasks that ended, for as long as their containers are kept."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._known: set[str] = set()
        self._to_look: set[str] = set()
        self._changed = asyncio.Event()
        engine.on_change(self._hear)

    def add(self, task_id: str) -> None:
        """Have it inspected once now, as it may already run again."""
        if task_id not in self._known:
            self._known.add(task_id)
            self._hear(task_id)

    def discard(self, task_id: str) -> None:
        self._known.discard(task_id)

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            while self._to_look:
                try:
                    await self._look(self._to_look.pop())
                except ExecutorError as error:
                    log.debug("cannot inspect an exited container", extra=fields(reason=error))

    async def _look(self, task_id: str) -> None:
        label = f"{TASK_ID_LABEL}={task_id}"
        running = await self._engine.call(
            lambda client: client.containers(filters={"label": [label]})
        )
        if task_id not in self._known:
            return  # the agent has restarted the task in the meantime
        for each in running:
            about = fields(container=each["Names"][0])
            log.warning(
                "stopping a container that was started again after its task ended", extra=about
            )
            await self._engine.call(methodcaller("stop", each["Id"], _STOPS_WITHIN))

    def _hear(self, task_id: str) -> None:
        if task_id in self._known:
            self._to_look.add(task_id)
            self._changed.set()
