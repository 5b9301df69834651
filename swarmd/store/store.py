"""The store: every object in memory, each change durable before anyone sees it.

    update(change) ─▶ queue ─▶ writer: run what is queued on an overlay ─▶ backend, one commit
                                 callers ◀── watchers ◀── tables ◀───────────┘

While the backend is busy with one group of changes, the next group gathers. So the more writers
there are, the more share one write to the disk.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from types import TracebackType
from typing import Any, NoReturn, Self, TypeVar

from swarmd.clock import Clock
from swarmd.errors import NotLeaderError, SwarmError, UnavailableError
from swarmd.logs import fields, get_logger
from swarmd.store.backend import Backend, Change, CompactedError, Lease, Row, Snapshot
from swarmd.store.group_commit import CommitGroup, Failure, WriteRequest
from swarmd.store.quota import UNLIMITED, QuotaUsage
from swarmd.store.rows import Contents
from swarmd.store.transaction import ReadTx, WriteTx
from swarmd.store.watch import History, Select, Transaction, Watcher, Watchers, WatchOverflowError

log = get_logger(__name__)
T = TypeVar("T")


class Store:
    """Open from entering the block to leaving it; one asyncio loop, no locks."""

    def __init__(self, backend: Backend, clock: Clock) -> None:
        self._backend = backend
        self._clock = clock
        self._contents = Contents()
        self._tables = self._contents.tables
        self._view = ReadTx(self._tables)
        self._version = 0
        self._history = History()
        self._watchers = Watchers()
        self._queue: deque[WriteRequest[Any]] = deque()
        self._queued = asyncio.Event()
        self._writer: asyncio.Task[None] | None = None
        self._writable = backend.lease.held  # the only manager writes from the start
        self._reached = asyncio.Event()  # set with each version that came from another manager
        self._writing = asyncio.Lock()  # a commit is under way, or none may be
        self._retired = False  # what is kept here is kept elsewhere now
        self.quota_usage: QuotaUsage = UNLIMITED
        """The room that is left, as last measured; changes are checked against it."""

    @property
    def version(self) -> int:
        """The version of the last committed transaction."""
        return self._version

    @property
    def is_writable(self) -> bool:
        """Whether this manager writes now: it leads, or has no others."""
        return self._writable and not self._retired

    @property
    def retired(self) -> bool:
        """What is kept here is, or may be, kept elsewhere now."""
        return self._retired

    @property
    def unknown_rows(self) -> Sequence[Row]:
        """The rows of kinds that only a newer swarmd knows: no view shows them."""
        return self._contents.unknown_rows

    @property
    def lease(self) -> Lease:
        """The right to write to this store."""
        return self._backend.lease

    async def __aenter__(self) -> Self:
        try:
            loaded = await self._backend.load()
            await self._contents.fill(loaded, self._backend.location)
        except BaseException:
            await self._backend.close()
            raise
        self._version = loaded.version
        self._history = History(loaded.version)
        self._writer = asyncio.create_task(self._write(), name="store writer")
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
            await asyncio.wait([writer])  # it finishes what is queued
            if not writer.cancelled():
                writer.result()  # a broken one ends its owner
        finally:
            writer.cancel()
            self._watchers.close()
            await self._backend.close()

    async def run(self) -> NoReturn:
        """Raise an error as soon as the writer stops, so that the owner's task group fails."""
        writer = self._writer
        assert writer is not None
        await asyncio.wait([writer])
        cause = None if writer.cancelled() else writer.exception()
        raise RuntimeError("the store writer stopped unexpectedly") from cause

    @asynccontextmanager
    async def lead(self) -> AsyncIterator[None]:
        """Follow the leader until the lease is ours and all that it wrote is here; then write.

        At the end of the block the store takes no more changes, unless it has one manager alone.
        """
        async with asyncio.TaskGroup() as group:
            follower = group.create_task(self._follow_leader(), name="store follower")
            async with self.lease.hold():
                await self._catch_up()
                follower.cancel()
                await asyncio.wait([follower])
                alone, self._writable = self._writable, True
                try:
                    yield
                finally:
                    self._writable = alone
                    async with self._writing:
                        pass  # what is under way ends before another manager's word counts

    async def _catch_up(self) -> None:
        """Wait for all that was committed before the lease was ours, or for the lease to go."""
        newest = await self._backend.latest_version()
        lost = asyncio.create_task(self.lease.lost.wait())
        while self._version < newest and not lost.done():
            self._reached.clear()
            reached = asyncio.create_task(self._reached.wait())
            await asyncio.wait((lost, reached), return_when=asyncio.FIRST_COMPLETED)
            reached.cancel()
        lost.cancel()

    async def _follow_leader(self) -> None:
        while True:
            try:
                async for change in self._backend.follow():
                    self._take(change)
            except CompactedError:
                message = "too far behind to follow: loading everything again"
                log.warning(message, extra=fields(version=self._version))
                self._take(self._contents.diff(await self._backend.load()))

    def _take(self, change: Change) -> None:
        """Another manager's transaction: durable already, so it is visible at once."""
        place = self._backend.location
        taken = [self._contents.apply(row, place) for row in change.rows]
        events = [event for event in taken if event is not None]
        size = sum(len(row.data or b"") for row in change.rows)
        self._version = change.version
        transaction = Transaction(change.version, events, size, self._clock.now())
        self._history.add(transaction)
        self._watchers.publish(transaction)
        self._reached.set()

    def retire(self) -> None:
        """Take no more changes, for good: what is kept here is kept elsewhere now.

        To be called in a `frozen` block, before the first moment at which that is so.
        """
        self._retired = True
        while self._queue:
            self._queue.popleft().fail(NotLeaderError())

    @asynccontextmanager
    async def freeze(self) -> AsyncIterator[Snapshot]:
        """Everything as it is; writes wait until the end of the block."""
        async with self.pause_writes():
            yield self._contents.snapshot(self._version)

    @asynccontextmanager
    async def pause_writes(self) -> AsyncIterator[None]:
        """Hold back all writes until the end of the block; raises NotLeaderError once retired."""
        async with self._writing:
            if self._retired:
                raise NotLeaderError
            yield

    def view(self) -> ReadTx:
        """What is committed: consistent until the caller's next await."""
        return self._view

    async def update(self, change: Callable[[WriteTx], T]) -> T:
        """Run it as one transaction; return what it returns once that is durable and visible.

        Raises what it raises, or the backend's SwarmError, and then nothing of it happened. When
        the caller is cancelled, it may still happen, whole.
        """
        (outcome,) = await self._submit([change])
        if isinstance(outcome, Failure):
            raise outcome.error
        return outcome

    async def batch(self, changes: Sequence[Callable[[WriteTx], T]]) -> list[T | SwarmError]:
        """Run many in as few transactions as the limits allow; each is atomic by itself.

        Returns for each, in order, what it returned or the SwarmError that kept it from happening.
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
        """A watch can resume from this version at the earliest."""
        return self._history.start

    def watch(self, *selects: Select[Any], resume_from: int | None = None) -> Watcher:
        """What is committed from here on; use it as `async with`, with no await before it.

        With `resume_from`, also what was committed after that version; raises SwarmError where
        that is not kept any more, or never was.
        """
        past: Sequence[Transaction] = ()
        if resume_from is not None:
            past = self._history.since(resume_from, self._version)
        return Watcher(self._watchers, selects, past)

    async def follow(
        self, body: Callable[[Watcher], Awaitable[None]], *selects: Select[Any]
    ) -> NoReturn:
        """Run `body` with a watcher, and again with a new one whenever that was overrun.

        So `body` begins with what the store has, and goes on with what the watcher brings.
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
        call = WriteRequest(changes, asyncio.get_running_loop().create_future())
        self._queue.append(call)
        self._queued.set()
        await call.future
        return call.outcomes

    async def _write(self) -> None:
        group: CommitGroup | None = None
        try:
            while await self._wait_queued():
                async with self._writing:
                    if self.lease.held:
                        group = self._gather()
                        await self._commit(group)
                    else:
                        self._refuse_queued()
                group = None
        finally:
            # Only a cancelled or broken writer comes here with work left.
            error = UnavailableError("the store is closed")
            if group is not None:
                group.fail(error)
            for call in self._queue:
                call.fail(error)

    async def _wait_queued(self) -> bool:
        """Whether there is anything to write; not, once the store is closing."""
        while not self._queue and self._writer is not None:
            self._queued.clear()
            await self._queued.wait()
        return bool(self._queue)

    def _refuse_queued(self) -> None:
        """The lead is lost: to try all that waits, in vain, would keep the loop for seconds."""
        while self._queue:
            self._queue.popleft().reject_remaining(NotLeaderError())

    def _gather(self) -> CommitGroup:
        group = CommitGroup(self._tables, self._version, self._clock.now(), self.quota_usage)
        while self._queue and not group.full:
            call = self._queue.popleft()
            if call.future.cancelled():
                continue
            group.add(call)
            if call.next_index < len(call.changes):
                self._queue.append(call)  # a long batch lets others in between
        return group

    async def _commit(self, group: CommitGroup) -> None:
        if group.transactions:
            try:
                await self._backend.commit(group.version, list(group.tx.rows.values()))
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
        # Callers wake before watchers, so that no answer waits for the components' work.
        group.complete()
        for transaction in group.transactions:
            self._history.add(transaction)
            self._watchers.publish(transaction)

    def _apply(self, group: CommitGroup) -> None:
        for (kind, object_id), one in group.tx.objects.items():
            if one is not None:
                self._tables[kind].put(one)
            elif object_id in self._tables[kind].objects:  # not so if it was made in this group
                self._tables[kind].remove(object_id)
        self._version = group.version
