"""The component that turns store events into journal pages."""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.condition_pb2 import LastBackup
from swarmd.api.protos.exec_pb2 import LastCommand
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.journal_pb2 import JournalEntry, JournalPage
from swarmd.common import ids
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.store import Committed, Event, ReadTx, Select, Store, WatchOverflowError, WriteTx
from workers.manager.common.guard import Guard, is_fault
from workers.manager.reports.journal import cluster_notes, event_notes, task_notes
from workers.manager.reports.journal.entries import EntryBuffer, Note
from workers.manager.reports.journal.pages import PageIndex, split

log = get_logger(__name__)
FLUSH_SECONDS: Final = 0.1
_LAST_WRITE_SECONDS: Final = 0.5
LOST: Final = Note("lost track", "too many changes at once: some decisions are missing here")
Change = Callable[[WriteTx], JournalPage]


class Journal:
    """The only writer of journal pages. It runs on the leader."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._backoff = Backoff(FLUSH_SECONDS, 10.0, rng)
        self._guard = Guard("Journal", store)
        self._buffer = EntryBuffer()
        self._has_entries = asyncio.Event()
        self._index = PageIndex(())

    async def run(self) -> None:
        """Record decisions until cancelled."""
        self._index = PageIndex(self._store.view().journal.find())
        async with asyncio.TaskGroup() as group:
            group.create_task(self._flush_loop())
            while True:
                try:
                    await self._follow()
                except WatchOverflowError:
                    log.warning("the journal fell behind: some entries are missing")
                    self._record([LOST])

    async def _follow(self) -> None:
        async with self._store.watch(
            self._guard.select(Select(api.Task, where=_is_relevant)),
            self._guard.select(Select(api.Node, where=cluster_notes.is_relevant_node_event)),
            Select(api.Service),
            Select(Breaker),
            Select(LastBackup),
            Select(LastCommand),
        ) as watcher:
            async for events in watcher:
                self._record(derive_notes(events, self._store.view(), self._guard))
                for event in events:
                    with self._guard:
                        self._record(event_notes.describe(event, self._store.view()))

    def _record(self, notes: Iterable[Note]) -> None:
        self._buffer.add(notes, self._clock.now())
        if self._buffer:
            self._has_entries.set()

    async def _flush_loop(self) -> None:
        while True:
            await self._has_entries.wait()
            try:
                await self._clock.sleep(FLUSH_SECONDS)
            except asyncio.CancelledError:  # A shutdown ends the manager right after the tasks.
                with contextlib.suppress(TimeoutError, SwarmError):
                    async with time_limit(_LAST_WRITE_SECONDS):
                        await self._write(self._buffer.drain())
                raise
            self._has_entries.clear()
            await self._write(self._buffer.drain())

    async def _write(self, by_owner: dict[str, list[JournalEntry]]) -> None:
        """Write entries, retrying until all are stored, then evict old pages."""
        pending = [
            (owner, chunk, number == 0)
            for owner, entries in by_owner.items()
            for number, chunk in enumerate(split(entries))
        ]
        while pending:
            results = await self._store.batch([self._plan_write(*item) for item in pending])
            self._index_pages(results)
            pending = [
                item
                for item, result in zip(pending, results, strict=True)
                if isinstance(result, SwarmError) and not self._is_dropped(result)
            ]
            if pending:
                await self._back_off(results)
        self._backoff.reset()
        await self._delete_pages(self._index.evict(by_owner))

    def _is_dropped(self, error: SwarmError) -> bool:
        """Report entries that can never be written, which must not hold up later ones."""
        if is_dropped := is_fault(error):
            self._guard.report(error)
        return is_dropped

    def _index_pages(self, results: Iterable[JournalPage | SwarmError]) -> None:
        for result in results:
            if not isinstance(result, SwarmError):
                self._index.put(result)

    def _plan_write(self, owner_id: str, entries: Sequence[JournalEntry], append: bool) -> Change:
        """Return a change that creates a page or, with `append`, extends one that has space."""
        last = self._index.appendable_page(owner_id) if append else None
        new_id = ids.new_id(self._rng)

        def change(tx: WriteTx) -> JournalPage:
            if last is not None and tx.journal.get(last) is not None:
                page = tx.journal.copy(last)
                page.entries.extend(entries)
                return tx.journal.update(page)
            return tx.journal.create(JournalPage(id=new_id, owner_id=owner_id, entries=entries))

        return change

    async def _delete_pages(self, page_ids: Iterable[str]) -> None:
        results = await self._store.batch(
            [partial(delete_page, page_id=page_id) for page_id in page_ids]
        )
        errors = [result for result in results if isinstance(result, SwarmError)]
        if errors:  # the next leader will index and evict them
            log.warning("cannot delete old journal pages", extra=fields(reason=errors[0]))

    async def _back_off(self, results: Iterable[JournalPage | SwarmError]) -> None:
        seconds = self._backoff.next()
        reason = next(result for result in results if isinstance(result, SwarmError))
        details = fields(reason=reason, retry_seconds=seconds)
        log.warning("failed to write the journal; retrying", extra=details)
        await self._clock.sleep(seconds)


def _is_relevant(event: Any) -> bool:
    return task_notes.is_relevant(event) or event_notes.is_relevant(event)


def derive_notes(events: Iterable[Event], tx: ReadTx, guard: Guard) -> Iterable[Note]:
    """Yield the notes for store events. Task events are interpreted per transaction."""
    task_events: list[Any] = []
    for event in events:
        with guard:
            if isinstance(event, Committed):
                transaction, task_events = task_events, []
                yield from task_notes.describe_transaction(transaction, tx)
            elif isinstance(event.object, api.Task):
                task_events.append(event)
            elif isinstance(event.object, api.Service):
                yield from cluster_notes.describe_service(event)
            elif isinstance(event.object, api.Node):
                yield from cluster_notes.describe_node(event)
            elif isinstance(event.object, LastCommand):
                yield from cluster_notes.describe_command(event)
            elif isinstance(event.object, LastBackup):
                yield from cluster_notes.describe_backup(event)
            else:
                yield from cluster_notes.describe_breaker(event, tx.services.get(event.object.id))


def delete_page(tx: WriteTx, page_id: str) -> None:
    """Delete a page if it exists."""
    if tx.journal.get(page_id) is not None:
        tx.journal.delete(page_id)
