"""The task database, which stores this node's assigned tasks and their statuses.

    async with TaskDb(state_dir, clock, problems) as db:
        db.records        # Tasks saved by the previous agent.
        db.put(task)      # Queues a write.
        await db.flush()  # Waits until it would survive a crash of the agent.

`run` commits queued writes in a thread, one transaction per batch. A failing disk delays nothing
(swarmd.state.write_behind), and a damaged file is replaced, because managers can send its contents
again.
"""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, Self, TypeVar

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state import task_file
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import Changes, Record, Row, TaskFile
from swarmd.state.write_behind import WriteBehind
from workers.agent.common.problems import Problems

T = TypeVar("T")
_DAMAGE_WARNING_SECONDS: Final = 600.0


class TaskDb:
    """A write queue for the database. Entering it raises CannotBootError for a foreign file."""

    def __init__(self, state_dir: StateDir, clock: Clock, problems: Problems) -> None:
        self.records: list[Record] = []
        """The contents of the database when it was opened."""
        self.was_lost = False
        """Whether the file was missing or damaged, so that `records` may lack running tasks."""
        self._file = TaskFile(state_dir)
        self._clock = clock
        self._problems = problems
        self._rows: dict[str, Row] = {}
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="task database")
        on_problem = partial(problems.set, ProblemKind.STORAGE, source="task database")
        self._writes = WriteBehind[Row | None](
            str(self._file.path), self._save, self._file.spill, clock, on_problem
        )

    async def __aenter__(self) -> Self:
        file = self._file
        self._rows = await self._in_thread(file.load)
        self.was_lost = file.is_empty
        if file.spill is not None:
            is_missing = file.is_empty and not file.damage  # The spill may be another node's.
            if not is_missing and (unsaved := file.spill.read()):
                self._rows = task_file.apply(self._rows, unsaved)
                self._writes.resume(unsaved)
            else:
                file.spill.clear()
        if file.damage:
            message = f"{file.path} was damaged ({file.damage}): its tasks must come from a manager"
            self._problems.set(ProblemKind.STATE, message, source="task database")
        elif file.is_empty:
            self._writes.put({})  # Other processes expect the file.
        self.records = [row.parse() for row in self._rows.values()]
        return self

    async def __aexit__(self, *_: object) -> None:
        """Try to write any pending changes, then close the database."""
        await self._writes.close()
        closed = self._in_thread(self._file.close)
        self._thread.shutdown(wait=False)
        if not self._writes.is_behind:  # The thread may be blocked otherwise.
            await closed

    def put(self, task: api.Task) -> None:
        """Store a task as assigned, preserving any saved status."""
        stripped = api.Task()
        stripped.CopyFrom(task)
        stripped.ClearField("status")
        status = self._rows[task.id].status if task.id in self._rows else b""
        data = stripped.SerializeToString(deterministic=True)  # an unchanged row is not written
        self._set(task.id, Row(data, status, assigned=True))

    def put_status(self, task_id: str, status: api.TaskStatus) -> None:
        """Store the status of an existing task."""
        if row := self._rows.get(task_id):
            self._set(task_id, row._replace(status=status.SerializeToString()))

    def unassign(self, task_id: str) -> None:
        """Mark an existing task for removal from this host."""
        if row := self._rows.get(task_id):
            self._set(task_id, row._replace(assigned=False))

    def delete(self, task_id: str) -> None:
        """Delete the record of a task that has been removed from this host."""
        self._rows.pop(task_id, None)
        self._writes.put({task_id: None})

    async def flush(self) -> None:
        """Wait until the writes so far are on disk or, if that fails or is slow, in a tmpfs."""
        await self._writes.flush()

    async def sync(self) -> None:
        """Like `flush`, but wait for a slow disk until it counts as stalled."""
        await self._writes.wait_saved(unless_problem=True)

    async def run(self) -> None:
        """Write queued changes in batches until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._writes.run())
            if self._file.damage:
                await self._clock.sleep(_DAMAGE_WARNING_SECONDS)
                self._problems.set(ProblemKind.STATE, "", source="task database")

    def _set(self, task_id: str, row: Row) -> None:
        if row != self._rows.get(task_id):
            self._rows[task_id] = row
            self._writes.put({task_id: row})

    async def _save(self, batch: Changes) -> None:
        changes = dict(self._rows) if self._file.is_empty else batch
        await self._in_thread(partial(self._file.write, changes))

    def _in_thread(self, call: Callable[[], T]) -> Awaitable[T]:
        return asyncio.get_running_loop().run_in_executor(self._thread, call)
