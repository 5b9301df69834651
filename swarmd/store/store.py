"""An in-memory object store in which every change is durable before it is visible.

    update(change) ─▶ queue ─▶ writer runs queued changes on an overlay ─▶ one backend commit
                                 callers ◀── watchers ◀── tables ◀───────────┘

New changes queue up while the backend commits the previous group, so more of them share each disk
write as the load increases. A `WriteBuffer` makes exceptions while a single manager's disk fails.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from types import TracebackType
from typing import Any, NoReturn, Self, TypeVar

from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, OwnedTasks, first_of, wait_any
from swarmd.common.logs import fields, get_logger
from swarmd.errors import NotLeaderError, SwarmError, UnavailableError
from swarmd.store.backend import Backend, Change, CompactedError, Lease, Row, Snapshot
from swarmd.store.faults import Faults
from swarmd.store.group_commit import CommitGroup, Failure, WriteRequest
from swarmd.store.history import History
from swarmd.store.quota import UNLIMITED, QuotaUsage
from swarmd.store.rows import Contents
from swarmd.store.transaction import ReadTx, WriteTx
from swarmd.store.watch import Select, Transaction, Watcher, Watchers, WatchOverflowError
from swarmd.store.write_buffer import WriteBuffer

log = get_logger(__name__)
T = TypeVar("T")


class Store:
    """The store, used as an async context manager from a single event loop."""

    def __init__(self, backend: Backend, clock: Clock, buffer: WriteBuffer | None = None) -> None:
        self._backend = backend
        self._buffer = buffer
        self._clock = clock
        self._contents = Contents()
        self._tables = self._contents.tables
        self._view = ReadTx(self._tables)
        self.faults = Faults(self._view, clock)
        self._version = 0
        self._history = History()
        self._watchers = Watchers()
        self._queue: deque[WriteRequest[Any]] = deque()
        self._queued = asyncio.Event()
        self._tasks = OwnedTasks()
        self._writer: asyncio.Task[None] | None = None
        self._writable = backend.lease.held  # a single manager can write immediately
        self._replicated = Changes()
        self._write_lock = asyncio.Lock()  # held during a commit and while writes are paused
        self._retired = False
        self.quota_usage: QuotaUsage = UNLIMITED
        """The last measured usage plus later writes, against which changes are checked."""

    @property
    def clock(self) -> Clock:
        return self._clock

    @property
    def version(self) -> int:
        """The version of the last committed transaction."""
        return self._version

    @property
    def is_writable(self) -> bool:
        """Whether the store accepts writes: this manager is the leader or the only manager."""
        return self._writable and not self._retired

    @property
    def retired(self) -> bool:
        """Whether the data has been, or may have been, moved to another backend."""
        return self._retired

    @property
    def unknown_rows(self) -> Sequence[Row]:
        """Rows of kinds that only a newer swarmd supports. Views do not include them."""
        return self._contents.unknown_rows

    @property
    def lease(self) -> Lease:
        """The right to write to this store."""
        return self._backend.lease

    async def __aenter__(self) -> Self:
        try:
            snapshot = await (self._buffer.open() if self._buffer else self._backend.load())
            await self._contents.fill(snapshot, self._backend.location)
        except BaseException:
            await self._close_backend()
            raise
        self._version = snapshot.version
        self._history = History(snapshot.version)
        self._writer = self._tasks.start(self._run_writer(), name="store writer")
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        writer, self._writer = self._writer, None
        assert writer is not None
        self._queued.set()
        try:
            await wait_any([writer])  # the writer drains its queue first
            if not writer.cancelled():
                writer.result()  # propagate a writer failure
        finally:
            self._watchers.close()
            await self._tasks.close()
            await self._close_backend()

    async def _close_backend(self) -> None:
        if self._buffer:
            await self._buffer.close()
        await self._backend.close()

    async def run(self) -> NoReturn:
        """Raise an error as soon as the writer stops, so that the owner's task group fails."""
        writer = self._writer
        assert writer is not None
        await wait_any([writer])
        cause = None if writer.cancelled() else writer.exception()
        raise RuntimeError("the store writer stopped unexpectedly") from cause

    @asynccontextmanager
    async def lead(self) -> AsyncIterator[None]:
        """Follow the leader until this manager is elected and has caught up, then allow writes.

        After the block, the store rejects writes again, unless this is the only manager.
        """
        async with asyncio.TaskGroup() as group:
            follower = group.create_task(self._follow_leader(), name="store follower")
            async with self.lease.hold():
                await self._catch_up()
                follower.cancel()
                await wait_any([follower])
                was_writable, self._writable = self._writable, True
                try:
                    yield
                finally:
                    self._writable = was_writable
                    async with self._write_lock:
                        pass  # finish the current commit before following another leader

    async def step_down(self) -> None:
        """Give up leadership between two commits, so that no write has an unknown outcome.

        Queued writes fail with NotLeaderError, which makes the server send them to the next leader.
        """
        async with self._write_lock:
            self.lease.step_down()

    async def _catch_up(self) -> None:
        """Wait until all earlier leaders' commits are applied, or the lease is lost."""
        latest = await self._backend.latest_version()
        await first_of(
            self._replicated.wait_until(lambda: self._version >= latest), self.lease.lost.wait()
        )

    async def _follow_leader(self) -> None:
        while True:
            try:
                async for change in self._backend.follow():
                    self._apply_replicated(change)
            except CompactedError:
                message = "too far behind to follow: loading everything again"
                log.warning(message, extra=fields(version=self._version))
                self._apply_replicated(self._contents.diff(await self._backend.load()))

    def _apply_replicated(self, change: Change) -> None:
        """Apply another manager's transaction, which is already durable."""
        location = self._backend.location
        results = [self._contents.apply(row, location) for row in change.rows]
        events = [event for event in results if event is not None]
        size = sum(len(row.data or b"") for row in change.rows)
        self.quota_usage = self.quota_usage.with_added(size)
        self._version = change.version
        transaction = Transaction(change.version, events, size, self._clock.now())
        self._history.add(transaction)
        self._watchers.publish(transaction)
        self._replicated.notify()

    def retire(self) -> None:
        """Reject all further writes because the data is moving to another backend.

        Call this inside `freeze`, before the other backend can become authoritative.
        """
        self._retired = True
        while self._queue:
            self._queue.popleft().fail(NotLeaderError())

    @asynccontextmanager
    async def freeze(self) -> AsyncIterator[Snapshot]:
        """Yield a snapshot, and pause writes until the end of the block."""
        async with self.pause_writes():
            yield self._contents.snapshot(self._version)

    @asynccontextmanager
    async def pause_writes(self) -> AsyncIterator[None]:
        """Pause writes until the end of the block. Raises NotLeaderError if retired."""
        async with self._write_lock:
            if self._retired:
                raise NotLeaderError
            yield

    def view(self) -> ReadTx:
        """Return the committed state, which is consistent until the caller's next await."""
        return self._view

    async def update(self, change: Callable[[WriteTx], T]) -> T:
        """Run `change` as one transaction and return its result once it is durable and visible.

        If the change or the backend raises, nothing is applied and the exception propagates. If the
        caller is cancelled, the change may still be committed.
        """
        if self._buffer and self._buffer.has_problem:
            await self._buffer.retry()
        (outcome,) = await self._submit([change])
        if isinstance(outcome, Failure):
            raise outcome.error
        return outcome

    async def batch(self, changes: Sequence[Callable[[WriteTx], T]]) -> list[T | SwarmError]:
        """Run changes in as few transactions as the limits allow. Each change is atomic.

        Return each change's result, or the SwarmError that prevented it, in order.
        """
        results: list[T | SwarmError] = []
        for outcome in await self._submit(list(changes)) if changes else []:
            if not isinstance(outcome, Failure):
                results.append(outcome)
            elif isinstance(outcome.error, SwarmError):
                results.append(outcome.error)
            else:
                raise outcome.error
        return results

    @property
    def oldest_resumable_version(self) -> int:
        """The earliest version from which a watch can resume."""
        return self._history.start

    def watch(self, *selects: Select[Any], resume_from: int | None = None) -> Watcher:
        """Create a watcher for future commits. Enter it with `async with` before any await.

        With `resume_from`, also replay the commits after that version. Raises SwarmError if the
        version is in the future or no longer in the history.
        """
        history: Sequence[Transaction] = ()
        if resume_from is not None:
            history = self._history.since(resume_from, self._version)
        return Watcher(self._watchers, selects, history)

    async def follow(
        self, body: Callable[[Watcher], Awaitable[None]], *selects: Select[Any]
    ) -> NoReturn:
        """Run `body` with a watcher, restarting it with a new one after each overflow.

        `body` must therefore read the current state before it processes events.
        """
        while True:
            try:
                async with self.watch(*selects) as watcher:
                    await body(watcher)
            except WatchOverflowError:
                kinds = ",".join(select.kind.__name__ for select in selects)
                log.warning(
                    "a watcher fell behind: reading the store again", extra=fields(kinds=kinds)
                )

    async def _submit(self, changes: Sequence[Callable[[WriteTx], T]]) -> list[T | Failure]:
        if self._writer is None or self._writer.done():
            message = "the store is closed"
            raise UnavailableError(message)
        if not self.is_writable:
            raise NotLeaderError
        request = WriteRequest(changes, asyncio.get_running_loop().create_future())
        self._queue.append(request)
        self._queued.set()
        await request.future
        return request.outcomes

    async def _run_writer(self) -> None:
        group: CommitGroup | None = None
        try:
            while await self._wait_queued():
                async with self._write_lock:
                    if self.lease.held:
                        group = self._build_group()
                        await self._commit(group)
                    else:
                        self._reject_queued()
                group = None
        finally:
            # Requests remain only if the writer was cancelled or failed.
            error = UnavailableError("the store is closed")
            if group is not None:
                group.fail(error)
            for request in self._queue:
                request.fail(error)

    async def _wait_queued(self) -> bool:
        """Wait for a request. Return False once the store is closing and the queue is empty."""
        while not self._queue and self._writer is not None:
            self._queued.clear()
            await self._queued.wait()
        return bool(self._queue)

    def _reject_queued(self) -> None:
        """Reject the queue after losing the lease. Running it could block the loop for seconds."""
        while self._queue:
            self._queue.popleft().reject_remaining(NotLeaderError())

    def _build_group(self) -> CommitGroup:
        group = CommitGroup(self._tables, self._version, self._clock.now(), self.quota_usage)
        if self._buffer and self._buffer.has_problem:
            group.tx.check = self._buffer.check
        while self._queue and not group.full:
            request = self._queue.popleft()
            if request.future.cancelled():
                continue
            group.add(request)
            if request.next_index < len(request.changes):
                self._queue.append(request)  # a long batch must not starve other requests
        return group

    async def _commit(self, group: CommitGroup) -> None:
        if group.transactions:
            try:
                await self._write(group)
            except Exception as error:
                expected = isinstance(error, SwarmError)
                log.log(
                    logging.WARNING if expected else logging.ERROR,
                    "cannot write to the store",
                    extra=fields(reason=error, changes=len(group.tx.rows)),
                    exc_info=not expected,
                )
                group.fail(error)
                return
            self.quota_usage = self.quota_usage.with_added(group.tx.size)
            self._apply(group)
        # Wake callers before watchers, so that responses do not wait for other components.
        group.complete()
        for transaction in group.transactions:
            self._history.add(transaction)
            self._watchers.publish(transaction)

    async def _write(self, group: CommitGroup) -> None:
        rows = list(group.tx.rows.values())
        if self._buffer is None:
            await self._backend.commit(group.version, rows)
            return
        changes = (change for transaction in group.transactions for change in transaction.events)
        await self._buffer.commit(group.version, rows, changes, self._contents)

    def _apply(self, group: CommitGroup) -> None:
        for (kind, object_id), obj in group.tx.objects.items():
            if obj is not None:
                self._tables[kind].put(obj)
            elif object_id in self._tables[kind].objects:  # absent if created in this group
                self._tables[kind].remove(object_id)
        self._version = group.version
