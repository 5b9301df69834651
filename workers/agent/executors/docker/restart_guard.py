"""Stop containers that are started again after their task has exited.

Such a container would otherwise run alongside the task's replacement.
"""

import asyncio
import contextlib
from operator import methodcaller
from pathlib import Path
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state.mirror_writer import MirroredFile
from workers.agent.executors.docker.container import TASK_ID_LABEL
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.errors import ExecutorError
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)

_STOP_TIMEOUT: Final = 10  # seconds


class RestartGuard:
    """A monitor for exited tasks whose containers still exist."""

    def __init__(self, engine: Engine, path: Path, clock: Clock) -> None:
        """Create the monitor. `path` lists the abandoned tasks, for the next agent."""
        self._engine = engine
        self._exited: set[str] = set()
        self._pending: set[str] = set()
        self._loop = ReconcileLoop(
            "stop the containers of ended tasks", self._check_pending, clock, kind=ProblemKind.TASKS
        )
        self._file = MirroredFile(path)
        self._abandoned: set[str] = set()
        with contextlib.suppress(OSError):
            self._abandoned.update(
                filter(str.isalnum, self._file.load().decode(errors="replace").split())
            )
        self._saved = set(self._abandoned)
        self._exited |= self._abandoned
        engine.on_change(self._schedule_check)
        engine.on_connect(self._check_all)

    def add(self, task_id: str) -> None:
        """Monitor a task. Check it immediately, because it may already be running again."""
        if task_id not in self._exited:
            self._exited.add(task_id)
            self._schedule_check(task_id)

    def abandon(self, task_id: str) -> None:
        """Monitor a task whose container may still be running, also after an agent restart."""
        self._abandoned.add(task_id)
        self.add(task_id)
        self._loop.wake()

    def discard(self, task_id: str) -> None:
        self._exited.discard(task_id)
        if task_id in self._abandoned:
            self._abandoned.remove(task_id)
            self._loop.wake()

    async def run(self) -> None:
        """Check changed containers until cancelled."""
        await self._loop.run()

    async def _check_pending(self, _is_resync: bool) -> None:
        if self._saved != self._abandoned:
            abandoned = set(self._abandoned)
            await asyncio.to_thread(self._file.write, "\n".join(sorted(abandoned)).encode())
            self._saved = abandoned
        errors: dict[str, ExecutorError] = {}
        self._pending &= self._exited
        while self._pending:
            task_id = self._pending.pop()
            try:
                await self._stop_if_running(task_id)
            except ExecutorError as error:
                errors[task_id] = error
        if errors and self._engine.outage_start is None:  # After an outage, all are checked.
            self._pending.update(errors)
            raise errors[min(errors)]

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

    def _check_all(self) -> None:
        for task_id in self._exited:
            self._schedule_check(task_id)

    def _schedule_check(self, task_id: str) -> None:
        if task_id in self._exited:
            self._pending.add(task_id)
            self._loop.wake()
