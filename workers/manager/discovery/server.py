"""Discovery.Follow: everything that is known, then what changes, in batches."""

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
from swarmd.clock import Clock
from swarmd.store import Committed, Deleted, Event, Select, Store, Watcher
from workers.manager.discovery import records
from workers.manager.discovery.records import Record

_BATCH_SECONDS: Final = 0.1
_KEPT_BATCHES: Final = 100  # whoever is further behind is told everything anew
_MOST_IN_A_MESSAGE: Final = 5_000  # half a megabyte


class DiscoveryApi(DiscoveryServicer):
    """Knows what `run` has seen; calls wait for it to have begun."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._known: dict[str, Record] = {}
        self._batches: deque[Sequence[FollowResponse]] = deque(maxlen=_KEPT_BATCHES)
        self._count = 0  # of all batches so far; the newest are kept
        self._news = asyncio.Event()
        self._begun = asyncio.Event()

    async def Follow(self, request: FollowRequest, context: Any) -> AsyncIterator[FollowResponse]:
        await self._begun.wait()
        while True:
            reached = self._count
            for message in _messages(list(self._known.values()), complete=True):
                yield message
            while self._count - reached <= len(self._batches):
                if reached == self._count:
                    await self._news.wait()
                    continue
                batch = self._batches[reached - self._count]
                reached += 1
                for message in batch:
                    yield message

    async def run(self) -> None:
        """Learn of what is there and of what changes, until cancelled."""
        await self._store.follow(
            self._follow,
            Select(api.Network),
            Select(api.Node, where=records.node_changed),
            Select(api.Service),
            Select(api.Task, where=records.task_changed),
        )

    async def _follow(self, watcher: Watcher) -> None:
        tx = self._store.view()
        everything: list[Any] = [*tx.networks.find(), *tx.nodes.find()]
        everything += [*tx.services.find(), *tx.tasks.find()]
        told = ((one.id, records.from_object(tx, one)) for one in everything)
        self._known = {key: one for key, one in told if one is not None}
        self._forget_batches()
        self._begun.set()
        async for events in watcher:
            self._take(events)
            await self._clock.sleep(_BATCH_SECONDS)

    def _take(self, events: Iterable[Event]) -> None:
        tx = self._store.view()
        changes = [event for event in events if not isinstance(event, Committed)]
        now: dict[str, Record | None] = {
            event.object.id: None
            if isinstance(event, Deleted)
            else records.from_object(tx, event.object)
            for event in changes
        }
        if any(isinstance(event.object, api.Network) for event in changes):
            # Services that asked for it before it was there are on it now.
            now |= {one.id: records.from_service(tx, one) for one in tx.services.find()}
        news = {key: one for key, one in now.items() if one != self._known.get(key)}
        if not news:
            return
        for key, one in news.items():
            if one is None:
                del self._known[key]
            else:
                self._known[key] = one
        told = [one for one in news.values() if one is not None]
        removed = [key for key, one in news.items() if one is None]
        self._batches.append(list(_messages(told, removed)))
        self._count += 1
        self._wake()

    def _forget_batches(self) -> None:
        """All who follow are told everything."""
        self._count += len(self._batches) + 1
        self._batches.clear()
        self._wake()

    def _wake(self) -> None:
        self._news.set()
        self._news = asyncio.Event()


def _messages(
    told: Sequence[Record], removed: Sequence[str] = (), *, complete: bool = False
) -> Iterator[FollowResponse]:
    """One, or several that belong together: clients take no message of any size."""
    size = _MOST_IN_A_MESSAGE
    parts = [told[start : start + size] for start in range(0, len(told), size)] or [()]
    for number, part in enumerate(parts, 1):
        message = FollowResponse(more=number < len(parts))
        if number == 1:
            message.complete = complete
            message.removed.extend(removed)
        for one in part:
            _list(message, one).append(one)
        yield message


def _list(message: FollowResponse, one: Record) -> Any:
    match one:
        case FoundNetwork():
            return message.networks
        case FoundNode():
            return message.nodes
        case FoundService():
            return message.services
        case _:
            return message.tasks
