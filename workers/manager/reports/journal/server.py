"""The Journal gRPC service."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any, Final

from swarmd.api.protos.journal_pb2 import (
    JournalEntry,
    JournalPage,
    ListJournalRequest,
    ListJournalResponse,
    WatchJournalRequest,
    WatchJournalResponse,
)
from swarmd.api.protos.journal_pb2_grpc import JournalServicer
from swarmd.errors import InvalidArgumentError
from swarmd.store import Committed, Created, Event, Select, Store, Updated
from workers.manager.reports.journal import queries
from workers.manager.reports.journal.entries import has_events

DEFAULT_LIMIT: Final = 100
MAX_LIMIT: Final = 1_000


class JournalApi(JournalServicer):
    """Handlers that list and watch journal entries."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def ListJournal(self, request: ListJournalRequest, context: Any) -> ListJournalResponse:
        if sum(map(bool, (request.service_id, request.node_id, request.task_id))) > 1:
            raise InvalidArgumentError("specify only one of service_id, node_id and task_id")
        entries = await self._query(request)
        limit = min(request.limit or DEFAULT_LIMIT, MAX_LIMIT)
        return ListJournalResponse(entries=entries[-limit:], more=len(entries) > limit)

    async def WatchJournal(
        self, request: WatchJournalRequest, context: Any
    ) -> AsyncIterator[WatchJournalResponse]:
        resume_from = request.resume_from or None
        pages = Select(JournalPage, {Created, Updated}, lambda event: not has_events(event.object))
        async with self._store.watch(pages, resume_from=resume_from) as watcher:
            yield WatchJournalResponse(version=self._store.version)
            async for events in watcher:
                for response in build_responses(events, request):
                    yield response

    async def _query(self, request: ListJournalRequest) -> Sequence[JournalEntry]:
        tx = self._store.view()
        if request.service_id:
            return queries.service_entries(tx, request.service_id)
        if request.node_id:
            return queries.node_entries(tx, request.node_id)
        task = tx.tasks.get(request.task_id) if request.task_id else None
        if task is not None and task.service_id:
            entries = queries.service_entries(tx, task.service_id)
            return queries.task_entries(entries, request.task_id, task)
        # A full scan would block the event loop. Stored objects are immutable, so use a thread.
        all_entries = await asyncio.to_thread(queries.sort_entries, tx.journal.find())
        if not request.task_id:
            return all_entries
        return await asyncio.to_thread(queries.task_entries, all_entries, request.task_id, None)


def build_responses(
    events: Sequence[Event], request: WatchJournalRequest
) -> Iterator[WatchJournalResponse]:
    """Yield one response for each transaction that wrote matching entries."""
    response = WatchJournalResponse()
    for event in events:
        if isinstance(event, Committed):
            if response.entries:
                response.version = event.version
                yield response
            response = WatchJournalResponse()
        else:
            known = len(event.old.entries) if isinstance(event, Updated) else 0
            new_entries = list(event.object.entries)[known:]
            response.entries.extend(entry for entry in new_entries if _matches(entry, request))


def _matches(entry: JournalEntry, request: WatchJournalRequest) -> bool:
    if request.service_id and entry.service_id != request.service_id:
        return False
    return not request.node_id or queries.involves_node(entry, request.node_id)
