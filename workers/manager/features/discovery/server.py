"""The Discovery service, which streams a snapshot followed by batches of changes."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.discovery_pb2 import (
    FollowRequest,
    FollowResponse,
    FoundNetwork,
    FoundNode,
    FoundService,
)
from swarmd.api.protos.discovery_pb2_grpc import DiscoveryServicer
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes
from swarmd.store import Committed, Deleted, Event, Select, Store, Watcher
from workers.manager.common.guard import Guard
from workers.manager.features.discovery import records
from workers.manager.features.discovery.records import Record

_BATCH_SECONDS: Final = 0.1
_MAX_BATCHES: Final = 100  # a subscriber that falls further behind gets a new snapshot
_MAX_RECORDS_PER_MESSAGE: Final = 5_000  # about 1 MB


class DiscoveryApi(DiscoveryServicer):
    """The Discovery servicer. Calls wait until `run` has loaded the store."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._guard = Guard("Discovery", store)
        self._records: dict[str, Record] = {}
        self._batches: deque[Sequence[FollowResponse]] = deque(maxlen=_MAX_BATCHES)
        self._count = 0  # total number of batches, including discarded ones
        self._changes = Changes()
        self._started = asyncio.Event()

    async def Follow(self, request: FollowRequest, context: Any) -> AsyncIterator[FollowResponse]:
        await self._started.wait()
        while True:
            position = self._count
            for message in _build_messages(list(self._records.values()), complete=True):
                yield message
            while self._count - position <= len(self._batches):
                if position == self._count:
                    await self._changes.next.wait()
                    continue
                batch = self._batches[position - self._count]
                position += 1
                for message in batch:
                    yield message

    async def run(self) -> None:
        """Keep the records in sync with the store until cancelled."""
        await self._guard.follow(
            self._follow,
            Select(api.Network),
            Select(api.Node, where=records.node_changed),
            Select(api.Service),
            Select(api.Task, where=records.task_changed),
        )

    async def _follow(self, watcher: Watcher) -> None:
        tx = self._store.view()
        objects: list[Any] = [*tx.networks.find(), *tx.nodes.find()]
        objects += [*tx.services.find(), *tx.tasks.find()]
        updates = ((obj.id, self._convert(obj)) for obj in objects)
        self._records = {key: record for key, record in updates if record is not None}
        self._force_resync()
        self._started.set()
        async for events in watcher:
            self._handle_events(events)
            await self._clock.sleep(_BATCH_SECONDS)

    def _convert(self, obj: Any) -> Record | None:
        with self._guard:
            return records.from_object(self._store.view(), obj)
        return self._records.get(obj.id)

    def _handle_events(self, events: Iterable[Event]) -> None:
        tx = self._store.view()
        changes = [event for event in events if not isinstance(event, Committed)]
        current: dict[str, Record | None] = {
            event.object.id: None if isinstance(event, Deleted) else self._convert(event.object)
            for event in changes
        }
        if any(isinstance(event.object, api.Network) for event in changes):
            # Services that were waiting for the network are now attached to it.
            current |= {service.id: self._convert(service) for service in tx.services.find()}
        changed = {
            key: record for key, record in current.items() if record != self._records.get(key)
        }
        if not changed:
            return
        for key, record in changed.items():
            if record is None:
                del self._records[key]
            else:
                self._records[key] = record
        updates = [record for record in changed.values() if record is not None]
        removed = [key for key, record in changed.items() if record is None]
        self._batches.append(list(_build_messages(updates, removed)))
        self._count += 1
        self._changes.notify()

    def _force_resync(self) -> None:
        """Discard the batches, so that every subscriber receives a new snapshot."""
        self._count += len(self._batches) + 1
        self._batches.clear()
        self._changes.notify()


def _build_messages(
    updates: Sequence[Record], removed: Sequence[str] = (), *, complete: bool = False
) -> Iterator[FollowResponse]:
    """Split an update into messages that fit the clients' size limit."""
    size = _MAX_RECORDS_PER_MESSAGE
    parts = [updates[start : start + size] for start in range(0, len(updates), size)] or [()]
    for number, part in enumerate(parts, 1):
        message = FollowResponse(more=number < len(parts))
        if number == 1:
            message.complete = complete
            message.removed.extend(removed)
        for record in part:
            _field_for(message, record).append(record)
        yield message


def _field_for(message: FollowResponse, record: Record) -> Any:
    match record:
        case FoundNetwork():
            return message.networks
        case FoundNode():
            return message.nodes
        case FoundService():
            return message.services
        case _:
            return message.starting_tasks if record.starting else message.tasks
