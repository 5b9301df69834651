"""Watchers with bounded queues.

Watchers are indexed by object kind, so a task change costs node watchers nothing. A watcher that
falls behind loses its queue, gets WatchOverflowError and must read the store again.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from itertools import groupby
from types import TracebackType
from typing import Any, Final, Generic, Self

from swarmd.common.clock import Clock
from swarmd.common.concurrency import first_of
from swarmd.errors import Status, SwarmError, UnavailableError
from swarmd.store.events import CHANGES, AnyChange, Change, Committed, Event
from swarmd.store.tables import M

MAX_QUEUE_EVENTS: Final = 20_000
MAX_QUEUE_BYTES: Final = 64 << 20
_EventKey = tuple[type, type]
_Runs = list[tuple[_EventKey, list[AnyChange]]]


class WatchOverflowError(SwarmError):
    """Events were dropped. Read the store again before the next await, then continue."""

    status = Status.RESOURCE_EXHAUSTED

    def __init__(self) -> None:
        super().__init__("the watcher fell too far behind: read the store again")


@dataclass(frozen=True, slots=True)
class Select(Generic[M]):
    """A filter for changes to one kind of object. Select(Committed) matches every commit."""

    kind: type[M] | type[Committed]
    actions: AbstractSet[type] = CHANGES
    where: Callable[[Change[M]], bool] | None = None
    skips_error: Callable[[Exception], bool] | None = None
    """Returns whether to skip an event on which `where` raised, instead of failing the watcher."""


@dataclass(frozen=True, slots=True)
class Transaction:
    """The events of one committed transaction."""

    version: int
    events: Sequence[AnyChange]
    size: int
    time: float = 0.0

    def runs(self) -> _Runs:
        """Group consecutive events by kind and action, so that a watcher can skip whole groups."""
        groups = groupby(self.events, lambda event: (type(event.object), type(event)))
        return [(key, list(events)) for key, events in groups]


class Watcher:
    """A subscription to store events, active inside its `async with` block."""

    def __init__(
        self, watchers: "Watchers", selects: Iterable[Select[Any]], replay: Sequence[Transaction]
    ) -> None:
        self._watchers = watchers
        self._replay = replay
        self.kinds: set[type] = set()
        self._selects: dict[_EventKey, list[Select[Any]]] = {}
        for select in selects:
            self.kinds.add(select.kind)
            for action in select.actions:
                self._selects.setdefault((select.kind, action), []).append(select)
        self._events: list[Event] = []
        self._bytes = 0  # the approximate size of the queued events
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None

    async def __aenter__(self) -> Self:
        # This must not await, or a commit could occur between the caller's view and the watch.
        for transaction in self._replay:
            self.offer(transaction, transaction.runs())
        self._replay = ()
        self._watchers.add(self)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._watchers.discard(self)

    @property
    def has_pending(self) -> bool:
        """Whether `next` would return or raise without waiting."""
        return bool(self._events) or self._error is not None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Event]:
        return await self.next()

    async def next(self) -> list[Event]:
        """Wait for at least one event, and return all queued events.

        Raises WatchOverflowError if the queue overflowed. Queuing resumes after that.
        """
        while not self.has_pending:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        if isinstance(self._error, WatchOverflowError):
            self._error = None
            raise WatchOverflowError
        if self._error is not None:
            raise self._error
        events, self._events, self._bytes = self._events, [], 0
        return events

    async def next_within(self, seconds: float | None, clock: Clock) -> list[Event]:
        """Return the result of `next`, or no events after a timeout. None means no timeout."""
        if self.has_pending or seconds is None:
            return await self.next()
        return await first_of(self.next(), clock.sleep(seconds)) or []

    def offer(self, transaction: Transaction, runs: _Runs) -> None:
        """Queue the transaction's matching events and `Committed`, and wake the reader."""
        if self._error is not None:
            return
        try:
            matches = self._match(runs)
        except Exception as error:  # noqa: BLE001 - a broken filter fails only its own watcher
            self.fail(error)
            return
        if matches or Committed in self.kinds:
            self._events += matches
            self._events.append(Committed(transaction.version, transaction.time))
            self._bytes += transaction.size * len(matches) // max(1, len(transaction.events))
            if len(self._events) > MAX_QUEUE_EVENTS or self._bytes > MAX_QUEUE_BYTES:
                self.fail(WatchOverflowError())
            self._wake()

    def _match(self, runs: _Runs) -> list[AnyChange]:
        matches = []
        for key, events in runs:
            if key not in self._selects:
                continue
            selects = self._selects[key]
            for event in events:
                for select in selects:
                    try:
                        if select.where is None or select.where(event):
                            matches.append(event)
                            break
                    except Exception as error:
                        if select.skips_error is None or not select.skips_error(error):
                            raise
        return matches

    def fail(self, error: Exception) -> None:
        """Discard queued events and make `next` raise the error."""
        self._events, self._bytes = [], 0
        self._error = error
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


class Watchers:
    """All watchers of one store."""

    def __init__(self) -> None:
        self._by_kind: dict[type, dict[Watcher, None]] = {}
        self._closed = False

    def add(self, watcher: Watcher) -> None:
        for kind in watcher.kinds:
            self._by_kind.setdefault(kind, {})[watcher] = None
        if self._closed:
            watcher.fail(_closed_error())

    def discard(self, watcher: Watcher) -> None:
        for kind in watcher.kinds:
            self._by_kind.get(kind, {}).pop(watcher, None)

    def publish(self, transaction: Transaction) -> None:
        runs = transaction.runs()
        watchers = dict(self._by_kind.get(Committed, {}))
        for kind in {kind: None for (kind, _), _ in runs}:
            watchers |= self._by_kind.get(kind, {})
        for watcher in watchers:
            watcher.offer(transaction, runs)

    def close(self) -> None:
        """Fail all current and future watchers with UnavailableError."""
        self._closed = True
        for watcher in {watcher for group in self._by_kind.values() for watcher in group}:
            watcher.fail(_closed_error())


def _closed_error() -> UnavailableError:
    return UnavailableError("the store is closed")
