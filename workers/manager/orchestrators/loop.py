"""What the orchestrators have in common: look at everything once, then at what changed.

    class Replicated(Loop):
        selects()    what to watch
        look()       note all that is to be done, from the store: a new leader starts so
        note(event)  note what this change asks for
        act()        do what is noted, in batches, through `commit`

Between look and the first event nothing is lost. An overrun of the queue begins it again, and so
does a change that was refused: what is left to do is then read from the store, after a back-off.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

from swarmd.backoff import Backoff
from swarmd.clock import Clock, wait_event
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.store import Event, Select, Store, Watcher, WriteTx

log = get_logger(__name__)
Change = Callable[[WriteTx], Any]
_FIRST_RETRY_SECONDS: Final = 0.1
_RETRY_CEILING_SECONDS: Final = 10.0
_SET_SECONDS: Final = 1.0
_LOOK_SECONDS: Final = 20.0  # so soon it is seen that the clock was set


class Loop(ABC):
    """One level-triggered loop over the store."""

    def __init__(self, store: Store, clock: Clock, random: Random) -> None:
        self.store = store
        self.clock = clock
        self.rng = random
        self._backoff = Backoff(_FIRST_RETRY_SECONDS, _RETRY_CEILING_SECONDS, random)
        self._again = False

    async def run(self) -> None:
        """Keep the store as it should be, until cancelled."""
        await self.store.follow(self._look_and_serve, *self.selects())

    async def _look_and_serve(self, watcher: Watcher) -> None:
        await self.resync()
        await self.serve(watcher)

    async def serve(self, watcher: Watcher) -> None:
        self.wake()
        while True:
            if watcher.has_pending or not self._again:
                for event in await watcher.next():
                    self.handle_event(event)
            self._again = False
            await self.reconcile()

    async def commit(self, changes: Sequence[Change]) -> list[Any]:
        """Make the changes; what is refused is tried again once the back-off ran."""
        results = await self.store.batch(changes) if changes else []
        refused = [result for result in results if isinstance(result, SwarmError)]
        if not refused:
            self._backoff.reset()
            return results
        seconds = self._backoff.next()
        details = fields(loop=self, changes=len(refused), reason=refused[0], retry_seconds=seconds)
        log.warning("the store refused changes", extra=details)
        await self.clock.sleep(seconds)
        await self.resync()
        self.wake()
        return results

    def wake(self) -> None:
        """Act once more, without waiting for a change."""
        self._again = True

    @abstractmethod
    def selects(self) -> Sequence[Select[Any]]:
        """What to watch."""

    @abstractmethod
    async def resync(self) -> None:
        """Note all that is to be done, from the store as it is; what changes meanwhile is news."""

    @abstractmethod
    def handle_event(self, event: Event) -> None:
        """Note what this change asks for."""

    @abstractmethod
    async def reconcile(self) -> None:
        """Do what is noted."""

    def __str__(self) -> str:
        return type(self).__name__


class TimedLoop(Loop):
    """A loop that acts at certain times too."""

    def __init__(self, store: Store, clock: Clock, random: Random) -> None:
        super().__init__(store, clock, random)
        self.due = asyncio.Event()
        self._ahead = clock.now() - clock.monotonic()

    async def run(self) -> None:
        """Keep the store as it should be, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_time())
            await super().run()

    async def serve(self, watcher: Watcher) -> None:
        self.wake()
        async for events in watcher:
            for event in events:
                self.handle_event(event)
            self.wake()

    def wake(self) -> None:
        """Act once more, without waiting for a change."""
        self.due.set()

    async def wait_until(self, moment: float | None) -> None:
        """Return when `due` is set, or about when the clock says so, which may be set meanwhile."""
        if moment is not None:
            moment = min(max(0.0, moment - self.clock.now()), _LOOK_SECONDS)
        await wait_event(self.due, self.clock, moment)

    def detect_clock_jump(self) -> float:
        """So many seconds since this was asked last; 0 where it just went on.

        After that, moments that were noted before may be far off.
        """
        before, self._ahead = self._ahead, self.clock.now() - self.clock.monotonic()
        moved = abs(self._ahead - before)
        return moved if moved > _SET_SECONDS else 0.0

    async def _keep_time(self) -> None:
        while True:
            await self.wait_due()
            self.due.clear()
            await self.reconcile()

    @abstractmethod
    async def wait_due(self) -> None:
        """Return when `due` is set, or when it is time to act."""
