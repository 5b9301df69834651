"""Heartbeat deadlines: how long a node may be silent, and which nodes missed theirs."""

import asyncio
import heapq
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.clock import Clock, wait_event
from workers.manager.dispatcher.serving_clock import ServingClock

DEFAULT_PERIOD_SECONDS: Final = 5.0
MIN_PERIOD_SECONDS: Final = 0.25  # of a shorter one all nodes would be down, and all busy
_JITTER_SECONDS: Final = 0.5
_TICK_SECONDS: Final = 0.1
GRACE_PERIODS: Final = 3
_TURN_SECONDS: Final = 0.5
UNKNOWN_GRACE_PERIODS: Final = 6  # after a change of leader agents have to find the new one first


def period(cluster: api.Cluster, rng: Random, now: float) -> float:
    """Within which a node is to send its next heartbeat, as the cluster has it now."""
    asked = times.seconds(cluster.spec.dispatcher.heartbeat_period)
    seconds = max(asked, MIN_PERIOD_SECONDS) if asked > 0 else DEFAULT_PERIOD_SECONDS
    return add_jitter(seconds, rng, now)


def add_jitter(period_seconds: float, rng: Random, now: float) -> float:
    """A period for one node: a little off, so that nodes spread out, and ending on a tick.

    Waking up costs an idle manager more than the heartbeat that wakes it. Those that arrive on the
    same tick share that cost.
    """
    jitter = min(_JITTER_SECONDS, period_seconds / 2)
    tick = min(_TICK_SECONDS, jitter)
    seconds = period_seconds + rng.uniform(tick - jitter, jitter)
    return seconds - (now + seconds) % tick


class Deadlines:
    """Many deadlines, one sleeper.

    Moving a deadline, as each heartbeat does, costs one entry in a dictionary: the queue has an
    old time for it, and finds out when that comes. Times are those of the `attention`.
    """

    def __init__(self, clock: Clock, attention: ServingClock | None = None) -> None:
        self._clock = clock
        self._attention = attention or ServingClock(clock)
        self._at: dict[str, float] = {}
        self._queue: list[tuple[float, str]] = []
        self._queued: dict[str, float] = {}  # each key's earliest time in the queue
        self._sooner = asyncio.Event()

    def __contains__(self, key: str) -> bool:
        return key in self._at

    def set(self, key: str, seconds: float) -> None:
        """The key is due that long from now, and no earlier."""
        at = self._attention.now() + seconds
        self._at[key] = at
        if at < self._queued.get(key, float("inf")):
            self._push(at, key)

    def drop(self, key: str) -> None:
        """The key is never due."""
        self._at.pop(key, None)

    def clear(self) -> None:
        self._at.clear()

    async def next_due(self) -> list[str]:
        """The keys that are due, once there is one; they are dropped.

        Whoever moves a key on by a call has it done first, if the call came in time.
        """
        while True:
            now = self._attention.now()
            self._refresh(now)
            if self._is_due(now) and await self._attention.catch_up():
                due = self._pop_due(now)
                if due:
                    return due
            await self._wait()

    def _push(self, at: float, key: str) -> None:
        if not self._queue or at < self._queue[0][0]:
            self._sooner.set()
        heapq.heappush(self._queue, (at, key))
        self._queued[key] = at

    def _is_due(self, now: float) -> bool:
        return bool(self._queue) and self._queue[0][0] <= now

    def _refresh(self, now: float) -> None:
        """Put those that were moved on to their new places in the queue."""
        # Those that are nearly due go in the same turn: else a thousand nodes that beat as they
        # should would wake us a thousand times.
        for key in self._pop(now + _TURN_SECONDS):
            self._push(self._at[key], key)

    def _pop_due(self, now: float) -> list[str]:
        due = []
        for key in self._pop(now):
            if self._at[key] <= now:
                del self._at[key]
                due.append(key)
            else:
                self._push(self._at[key], key)
        return due

    def _pop(self, until: float) -> list[str]:
        """The keys that the queue has up to that time, dropped ones left out."""
        found = []
        while self._queue and self._queue[0][0] <= until:
            at, key = heapq.heappop(self._queue)
            if self._queued.get(key) != at:
                continue  # an earlier entry took its place
            del self._queued[key]
            if key in self._at:
                found.append(key)
        return found

    async def _wait(self) -> None:
        """Sleep until the first in the queue, or until another comes before it."""
        self._sooner.clear()
        seconds = self._queue[0][0] - self._attention.now() if self._queue else None
        await wait_event(self._sooner, self._clock, seconds)
