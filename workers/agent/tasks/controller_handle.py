"""Create a task's controller when it is first needed, and read the details of its status."""

import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.api.conditions import TaskCondition
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import get_logger
from swarmd.rules import defaults
from workers.agent.executors import Controller, PublishesPorts, RecordsExit, RunsCommands
from workers.agent.executors.errors import ExecutorError, TemporaryError, killed_message
from workers.agent.tasks.task_record import TaskRecord
from workers.agent.tasks.task_steps import Call

log = get_logger(__name__)

Resolve = Callable[[api.Task, Call], Controller]
"""Creates a task's controller, given the first call to be made. Raises ExecutorError."""

_ENGINE_TIMEOUT: Final = 5.0
_KILLED_EXIT_CODE: Final = 137


class ControllerHandle:
    """The controller of a task's current run."""

    def __init__(self, record: TaskRecord, resolve: Resolve) -> None:
        self._record = record
        self._resolve = resolve
        self._version = record.task
        self.current: Controller | None = None
        self.prepared_as: api.Task | None = None
        """The version of the task whose files were written."""

    async def get(self, call: Call) -> Controller:
        """Return the controller, creating it or passing it the latest task as needed."""
        task = self._record.task
        if self.current is None:
            self.current = self._resolve(task, call)
            self.prepared_as = task if call is Call.PREPARE else None
        elif task is not self._version:
            try:
                await self.current.update(task)
            except ExecutorError as error:
                extra = self._record.fields(reason=error)
                log.warning("engine rejected a task update", extra=extra)
        self._version = task
        return self.current

    async def details(self) -> api.TaskStatus:
        """Return a status with the task's container and published ports, if they are known."""
        status, controller = api.TaskStatus(), self.current
        if controller is None or not self._record.state.is_started:
            return status
        async with self._optional("read the container status"):
            status.container.CopyFrom(await controller.container_status())
        if self._record.missed_end and isinstance(controller, RecordsExit):
            async with self._optional("read the time of an exit"):
                status.timestamp.CopyFrom(times.timestamp(await controller.exited_at()))
        if self._record.task.endpoint.ports and isinstance(controller, PublishesPorts):
            async with self._optional("read the port status"):
                if (ports := await controller.port_status()) is not None:
                    status.port_status.CopyFrom(ports)
        return status

    async def stop_details(self, seconds: float, interrupted: str) -> api.TaskStatus:
        """Return the details after a shutdown of this duration, with an error if it was unclean."""
        status = await self.details()
        problem, grace = "", defaults.stop_grace(self._record.task.spec)
        if status.HasField("container") and isinstance(self.current, RunsCommands):
            with contextlib.suppress(TemporaryError):
                problem = await self.current.stop_problem()
        if not problem and status.container.exit_code == _KILLED_EXIT_CODE and 0 < grace <= seconds:
            problem = killed_message(grace)
        if problem := "; ".join(filter(None, (problem, interrupted))):
            log.warning("task did not stop gracefully", extra=self._record.fields(reason=problem))
            TaskCondition.UNCLEAN_STOP.write(status, problem)
        return status

    async def close(self) -> None:
        """Release the controller. The next call creates a new one."""
        if self.current is not None:
            async with self._optional("close a task controller"):
                await self.current.close()
            self.current = None

    @contextlib.asynccontextmanager
    async def _optional(self, action: str) -> AsyncIterator[None]:
        try:
            async with time_limit(_ENGINE_TIMEOUT):
                yield
        except Exception as error:  # noqa: BLE001 - the task does not depend on it
            log.debug("failed to %s", action, extra=self._record.fields(reason=error))
