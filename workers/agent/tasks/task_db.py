"""The task database, which stores this node's assigned tasks and their statuses.

    async with TaskDb(path, clock, rng) as db:
        db.records        # Tasks saved by the previous agent.
        db.put(task)      # Queues a write.
        await db.flush()  # Waits until it is on disk.

`run` commits queued writes in a thread, one transaction per batch. Writes to the same task are
merged. A failed write is retried indefinitely while its callers wait, so the manager never receives
a status that a crash could revert.
"""

import asyncio
import sqlite3
from collections.abc import Callable
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Final, Self

from swarmd import api
from swarmd.backoff import Backoff
from swarmd.clock import Clock
from swarmd.logs import fields, get_logger
from workers.agent.tasks import task_file
from workers.agent.tasks.task_file import Record, Write

log = get_logger(__name__)

_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 5.0


class TaskDb:
    """A write queue for the database. Entering it raises CannotBootError if the file is invalid."""

    records: list[Record]
    """The contents of the database when it was opened."""

    _connection: sqlite3.Connection

    def __init__(self, path: Path, clock: Clock, rng: Random) -> None:
        self._path = path
        self._clock = clock
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._pending: dict[str, Write] = {}
        self._pending_written: asyncio.Future[None] | None = None
        self._batch_written: asyncio.Future[None] | None = None
        self._wake = asyncio.Event()

    async def __aenter__(self) -> Self:
        self._connection, self.records = await asyncio.to_thread(task_file.open_file, self._path)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        """Try to write any pending changes, then close the database."""
        try:
            await _run_to_completion(lambda: task_file.write(self._connection, self._pending))
        except sqlite3.Error as failure:
            log.error(  # noqa: TRY400 - a traceback does not help with a disk error
                "cannot save the last task states",
                extra=fields(file=self._path, reason=failure),
            )
        finally:
            self._connection.close()

    def put(self, task: api.Task) -> None:
        """Store a task as assigned, preserving any saved status."""
        stripped = api.Task()
        stripped.CopyFrom(task)
        stripped.ClearField("status")
        change = self._pending_write(task.id)
        change.task, change.assigned, change.delete = stripped.SerializeToString(), True, False

    def put_status(self, task_id: str, status: api.TaskStatus) -> None:
        """Store the status of an existing task."""
        self._pending_write(task_id).status = status.SerializeToString()

    def unassign(self, task_id: str) -> None:
        """Mark an existing task for removal from this host."""
        self._pending_write(task_id).assigned = False

    def delete(self, task_id: str) -> None:
        """Delete the record of a task that has been removed from this host."""
        self._pending[task_id] = Write(delete=True)
        self._wake.set()

    async def flush(self) -> None:
        """Wait until all writes queued so far are on disk."""
        if self._pending:
            if self._pending_written is None:
                self._pending_written = asyncio.get_running_loop().create_future()
            await asyncio.shield(self._pending_written)
        elif self._batch_written is not None:
            await asyncio.shield(self._batch_written)

    async def run(self) -> None:
        """Write queued changes in batches until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            if self._pending:
                await self._write_batch()

    async def _write_batch(self) -> None:
        batch, self._pending = self._pending, {}
        written = self._pending_written or asyncio.get_running_loop().create_future()
        self._batch_written, self._pending_written = written, None
        try:
            await self._write_with_retries(batch)
        except asyncio.CancelledError:
            self._requeue(batch)
            written.cancel()
            raise
        self._batch_written = None
        written.set_result(None)

    async def _write_with_retries(self, batch: dict[str, Write]) -> None:
        while True:
            try:
                await _run_to_completion(lambda: task_file.write(self._connection, batch))
            except sqlite3.Error as error:
                delay = self._backoff.next()
                log.error(  # noqa: TRY400 - a traceback does not help with a disk error
                    "cannot save task states: retrying",
                    extra=fields(
                        file=self._path, reason=error, tasks=len(batch), retry_seconds=delay
                    ),
                )
                await self._clock.sleep(delay)
            else:
                self._backoff.reset()
                return

    def _pending_write(self, task_id: str) -> Write:
        self._wake.set()
        return self._pending.setdefault(task_id, Write())

    def _requeue(self, batch: dict[str, Write]) -> None:
        """Requeue an interrupted batch ahead of any newer changes."""
        newer, self._pending = self._pending, batch
        for task_id, change in newer.items():
            self._pending[task_id] = _merge(batch.get(task_id), change)


def _merge(older: Write | None, newer: Write) -> Write:
    if older is None or older.delete or newer.delete:
        return newer
    return Write(
        newer.task if newer.task is not None else older.task,
        newer.status if newer.status is not None else older.status,
        newer.assigned if newer.assigned is not None else older.assigned,
    )


async def _run_to_completion(call: Callable[[], None]) -> None:
    """Run a call in a thread and wait for it even if cancelled.

    This ensures that only one thread uses the connection at a time.
    """
    thread = asyncio.ensure_future(asyncio.to_thread(call))
    try:
        await asyncio.shield(thread)
    except asyncio.CancelledError:
        await asyncio.wait([thread])
        thread.exception()  # Mark any exception as retrieved.
        raise
