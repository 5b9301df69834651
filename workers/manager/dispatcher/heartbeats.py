"""Heartbeat periods and deadlines."""

import asyncio
import heapq
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from workers.manager.dispatcher.serving_clock import ServingClock

DEFAULT_PERIOD_SECONDS: Final = 5.0
MIN_PERIOD_SECONDS: Final = 0.25  # a shorter period would overload nodes and mark them down
_MAX_JITTER_SECONDS: Final = 0.5
_JITTER_FRACTION: Final = 0.1  # the timeout is a multiple of the jittered period
_TICK_SECONDS: Final = 0.1
GRACE_PERIODS: Final = 3
_LOOKAHEAD_SECONDS: Final = 0.5
UNKNOWN_GRACE_PERIODS: Final = 6  # agents need extra time to find a new leader


def configured_period(cluster: api.Cluster) -> float:
    """Return the cluster's heartbeat period in seconds."""
    configured = times.seconds(cluster.spec.dispatcher.heartbeat_period)
    return max(configured, MIN_PERIOD_SECONDS) if configured > 0 else DEFAULT_PERIOD_SECONDS


def period(cluster: api.Cluster, rng: Random, now: float) -> float:
    """Return the number of seconds until a node's next heartbeat is due."""
    return add_jitter(configured_period(cluster), rng, now)


def add_jitter(period_seconds: float, rng: Random, now: float) -> float:
    """Randomize a period to spread out the nodes, and align its end to a tick.

    Waking an idle manager costs more than handling a heartbeat. Heartbeats that arrive on the same
    tick share that cost.
    """
    jitter = min(_MAX_JITTER_SECONDS, _JITTER_FRACTION * period_seconds)
    tick = min(_TICK_SECONDS, jitter)
    seconds = period_seconds + rng.uniform(tick - jitter, jitter)
    return seconds - (now + seconds) % tick


class Deadlines:
    """A set of deadlines that share one timer and are measured on the serving clock.

    Extending a deadline, as every heartbeat does, only updates a dictionary. The outdated heap
    entry is rescheduled when it comes due.
    """

    def __init__(self, clock: Clock, serving_clock: ServingClock | None = None) -> None:
        self._clock = clock
        self._serving_clock = serving_clock or ServingClock(clock)
        self._deadlines: dict[str, float] = {}
        self._queue: list[tuple[float, str]] = []
        self._queued: dict[str, float] = {}  # each key's earliest time in the queue
        self._wakeup = asyncio.Event()

    def __contains__(self, key: str) -> bool:
        return key in self._deadlines

    def set(self, key: str, seconds: float) -> None:
        """Set the key's deadline to `seconds` from now."""
        deadline = self._serving_clock.now() + seconds
        self._deadlines[key] = deadline
        if deadline < self._queued.get(key, float("inf")):
            self._push(deadline, key)

    def drop(self, key: str) -> None:
        """Cancel the key's deadline."""
        self._deadlines.pop(key, None)

    def clear(self) -> None:
        self._deadlines.clear()

    async def next_due(self) -> list[str]:
        """Wait for deadlines to expire, then remove and return their keys.

        Calls that arrived in time are handled first, so they can still extend a deadline.
        """
        while True:
            now = self._serving_clock.now()
            self._refresh(now)
            if self._is_due(now) and await self._serving_clock.catch_up():
                due = self._pop_due(now)
                if due:
                    return due
            await self._wait()

    def _push(self, deadline: float, key: str) -> None:
        if not self._queue or deadline < self._queue[0][0]:
            self._wakeup.set()
        heapq.heappush(self._queue, (deadline, key))
        self._queued[key] = deadline

    def _is_due(self, now: float) -> bool:
        return bool(self._queue) and self._queue[0][0] <= now

    def _refresh(self, now: float) -> None:
        """Reschedule the heap entries whose deadlines were extended."""
        # Include entries that are nearly due, so that healthy nodes do not each cause a wakeup.
        for key in self._pop(now + _LOOKAHEAD_SECONDS):
            self._push(self._deadlines[key], key)

    def _pop_due(self, now: float) -> list[str]:
        due = []
        for key in self._pop(now):
            if self._deadlines[key] <= now:
                del self._deadlines[key]
                due.append(key)
            else:
                self._push(self._deadlines[key], key)
        return due

    def _pop(self, until: float) -> list[str]:
        """Pop the keys that are queued up to `until`, skipping cancelled ones."""
        keys = []
        while self._queue and self._queue[0][0] <= until:
            deadline, key = heapq.heappop(self._queue)
            if self._queued.get(key) != deadline:
                continue  # superseded by an earlier entry
            del self._queued[key]
            if key in self._deadlines:
                keys.append(key)
        return keys

    async def _wait(self) -> None:
        """Sleep until the first entry is due or an earlier one is added."""
        self._wakeup.clear()
        seconds = self._queue[0][0] - self._serving_clock.now() if self._queue else None
        await wait_event(self._wakeup, self._clock, seconds)
