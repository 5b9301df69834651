"""A clock that tests advance manually."""

import asyncio
import heapq
import itertools
from dataclasses import dataclass, field
from typing import Final

START: Final = 1_700_000_000.0


@dataclass(order=True)
class _Sleeper:
    deadline: float
    sequence: int  # breaks ties between equal deadlines in FIFO order
    woken: "asyncio.Future[None]" = field(compare=False)


class FakeClock:
    """A clock on which time passes, and `sleep` returns, only when `advance` is called."""

    def __init__(self, start: float = START) -> None:
        self._start = start
        self._elapsed = 0.0
        self._sleepers: list[_Sleeper] = []
        self._sequence = itertools.count()
        self._sleeper_added = asyncio.Event()

    def now(self) -> float:
        return self._start + self._elapsed

    def monotonic(self) -> float:
        return self._elapsed

    @property
    def sleepers(self) -> int:
        """The number of pending `sleep` calls."""
        return sum(not sleeper.woken.done() for sleeper in self._sleepers)

    @property
    def next_deadline(self) -> float | None:
        """The monotonic time at which the next `sleep` returns, or None if there is none."""
        self._drop_cancelled()
        return self._sleepers[0].deadline if self._sleepers else None

    async def sleep(self, seconds: float) -> None:
        if seconds <= 0:
            await asyncio.sleep(0)
            return
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(
            self._sleepers, _Sleeper(self._elapsed + seconds, next(self._sequence), woken)
        )
        self._sleeper_added.set()
        await woken

    def advance(self, *, seconds: float) -> None:
        """Advance the clock and wake the sleepers that are due, in deadline order.

        They run at the caller's next await, and all of them see the new time.
        """
        assert seconds >= 0, "cannot advance by a negative amount"
        self._elapsed += seconds
        # Allow for floating-point error: 0.1 + 0.2 > 0.3.
        while self._sleepers and self._sleepers[0].deadline <= self._elapsed + 1e-9:
            sleeper = heapq.heappop(self._sleepers)
            self._elapsed = max(self._elapsed, sleeper.deadline)
            if not sleeper.woken.done():
                sleeper.woken.set_result(None)

    def set(self, *, seconds: float) -> None:
        """Shift the wall clock forward or backward without affecting `monotonic`."""
        self._start += seconds

    async def wait_sleepers(self, count: int = 1) -> None:
        """Wait until at least `count` calls to `sleep` are pending."""
        while self.sleepers < count:
            self._sleeper_added.clear()
            await self._sleeper_added.wait()

    def _drop_cancelled(self) -> None:
        while self._sleepers and self._sleepers[0].woken.done():
            heapq.heappop(self._sleepers)
