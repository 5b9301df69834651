"""Base classes for reconciliation loops.

A loop calls `resync` to queue work from the whole store, `handle_event` to queue work for each
later change, and `reconcile` to perform the queued work. No event is lost between the resync and
the watch. The loop resyncs if the watch queue overflows, and after a backoff if a commit fails.
`reconcile` handles each object inside `with self.guard`, so that one cannot block the others.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from random import Random
from typing import Any, Final

from sortedcontainers import SortedList

from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.errors import SwarmError
from swarmd.store import AnyChange, Committed, Event, Select, Store, Watcher, WriteTx
from workers.manager.common.guard import Guard, SkippedError, is_fault
from workers.manager.common.write_retry import WriteRetry

Change = Callable[[WriteTx], Any]
_MIN_CLOCK_JUMP_SECONDS: Final = 1.0
_MAX_SLEEP_SECONDS: Final = 20.0  # bounds the time to detect a clock jump


class Loop(ABC):
    """A level-triggered reconciliation loop over the store."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self.store = store
        self.clock = clock
        self.rng = rng
        self._retry = WriteRetry(self, clock, rng)
        self.guard = Guard(str(self), store)
        self._woken = False
        self._queued: dict[str, None] = {}

    async def run(self) -> None:
        """Watch the store and reconcile until cancelled."""
        await self.guard.follow(self._resync_and_serve, *self.selects())

    async def _resync_and_serve(self, watcher: Watcher) -> None:
        await self.resync()
        await self.serve(watcher)

    async def serve(self, watcher: Watcher) -> None:
        self.wake()
        while True:
            if watcher.has_pending or not self._woken:
                self._handle_events(await watcher.next())
            self._woken = False
            await self.reconcile()

    def _handle_events(self, events: Iterable[Event]) -> None:
        for event in events:
            if not isinstance(event, Committed):
                with self.guard:
                    self.handle_event(event)

    def queue(self, *object_ids: str) -> None:
        """Queue objects for the next reconciliation, each at most once."""
        self._queued.update(dict.fromkeys(object_ids))

    def take_queued(self) -> list[str]:
        queued, self._queued = self._queued, {}
        return list(queued)

    async def commit(self, changes: Sequence[Change]) -> list[Any]:
        """Commit changes and return their results. If any fails, back off and resync.

        A change that can never succeed does not delay the others. Its result is a SkippedError.
        """
        results = await self.guard.batch(changes) if changes else []
        for index, result in enumerate(results):
            if isinstance(result, SwarmError) and is_fault(result):
                self.guard.report(result)
                results[index] = SkippedError(str(result))
        self._retry.record(results, _needs_retry)
        if await self._retry.back_off():
            await self.resync()
            self.wake()
        return results

    def wake(self) -> None:
        """Request another reconciliation without waiting for an event."""
        self._woken = True

    @abstractmethod
    def selects(self) -> Sequence[Select[Any]]:
        """Return the selectors for the events to watch."""

    @abstractmethod
    async def resync(self) -> None:
        """Queue all outstanding work from the store. Concurrent changes arrive as events."""

    @abstractmethod
    def handle_event(self, event: AnyChange) -> None:
        """Queue the work that an event requires."""

    @abstractmethod
    async def reconcile(self) -> None:
        """Perform the queued work."""

    def __str__(self) -> str:
        return type(self).__name__


def _needs_retry(result: object) -> bool:
    return isinstance(result, SwarmError) and not isinstance(result, SkippedError)


class Deadlines:
    """At most one deadline for each key, in the order of time."""

    def __init__(self) -> None:
        self._by_key: dict[str, float] = {}
        self._ordered = SortedList()

    def __contains__(self, key: str) -> bool:
        return key in self._by_key

    @property
    def first(self) -> float | None:
        return self._ordered[0][0] if self._ordered else None

    def set(self, key: str, moment: float | None) -> None:
        """Replace the key's deadline. None removes it."""
        if key in self._by_key:
            self._ordered.remove((self._by_key.pop(key), key))
        if moment is not None:
            self._by_key[key] = moment
            self._ordered.add((moment, key))

    def bring_forward(self, key: str, moment: float) -> None:
        """Set the key's deadline, unless it has an earlier one."""
        self.set(key, min(moment, self._by_key.get(key, moment)))

    def take(self, until: float) -> list[str]:
        """Remove the deadlines up to a time, and return their keys."""
        keys = [key for _, key in takewhile(lambda entry: entry[0] <= until, self._ordered)]
        for key in keys:
            self.set(key, None)
        return keys


class TimedLoop(Loop):
    """A loop that also reconciles at its `deadlines`, which are wall-clock times."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self.due = asyncio.Event()
        self.deadlines = Deadlines()
        self.clock_jump = 0.0  # seconds that the wall clock jumped before the last `take_due`
        self._clock_offset = clock.now() - clock.monotonic()

    async def run(self) -> None:
        """Reconcile on events and timers until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_timer())
            await super().run()

    async def serve(self, watcher: Watcher) -> None:
        self.wake()
        async for events in watcher:
            self._handle_events(events)
            self.wake()

    def wake(self) -> None:
        """Request another reconciliation without waiting for an event."""
        self.due.set()

    async def wait_until(self, moment: float | None) -> None:
        """Wait until `due` is set or the given wall-clock time. This may return early."""
        if moment is not None:
            moment = min(max(0.0, moment - self.clock.now()), _MAX_SLEEP_SECONDS)
        await wait_event(self.due, self.clock, moment)

    def take_due(self, now: float) -> list[str]:
        """Remove and return the keys that are due. After a `clock_jump`, that is all of them."""
        before, self._clock_offset = self._clock_offset, self.clock.now() - self.clock.monotonic()
        jump = abs(self._clock_offset - before)
        self.clock_jump = jump if jump > _MIN_CLOCK_JUMP_SECONDS else 0.0
        return self.deadlines.take(math.inf if self.clock_jump else now)

    async def _run_timer(self) -> None:
        while True:
            await self.wait_due()
            self.due.clear()
            await self.reconcile()

    async def wait_due(self) -> None:
        """Wait until `due` is set or the next deadline arrives."""
        await self.wait_until(self.deadlines.first)


class MonotonicLoop(TimedLoop):
    """A loop whose `deadlines` are monotonic times, which a clock jump does not affect."""

    async def wait_due(self) -> None:
        first = self.deadlines.first
        seconds = None if first is None else max(0.0, first - self.clock.monotonic())
        await wait_event(self.due, self.clock, seconds)
