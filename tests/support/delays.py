"""Seeded delays for tests and forked nodes. See plugins/random_delays.py."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import thread
from random import Random
from typing import Any, Final

SEED_VARIABLE: Final = "RANDOM_DELAY_SEED"
# The probability of a delay, and its maximum in seconds.
STATEMENT: Final = (0.15, 0.5)
_CALLBACK: Final = (0.01, 0.05)
_THREAD_JOB: Final = (0.05, 0.1)
# After the first second, delays take at most this share of the time, so that timeouts still hold.
_MAX_SHARE: Final = 0.25


class Delays:
    """A seeded sequence of delays, most of them short."""

    def __init__(self, seed: str) -> None:
        self._rng = Random(seed)
        self._budget, self._refilled_at = 1.0, time.monotonic()

    def pause(self, probability: float, max_seconds: float) -> None:
        """Block the calling thread with the given probability."""
        if self._rng.random() >= probability:
            return
        seconds, now = max_seconds * self._rng.random() ** 2, time.monotonic()
        self._budget = min(1.0, self._budget + _MAX_SHARE * (now - self._refilled_at))
        self._refilled_at = now
        if seconds <= self._budget:
            self._budget -= seconds
            time.sleep(seconds)


def delay_node(seed: str) -> None:
    """Delay the event loops and thread pools of this process and of its forks."""
    delays = Delays(seed)

    def delayed(run: Callable[[Any], None], limits: tuple[float, float]) -> Callable[[Any], None]:
        def wrapper(self: object) -> None:
            delays.pause(*limits)
            run(self)

        return wrapper

    asyncio.Handle._run = delayed(asyncio.Handle._run, _CALLBACK)
    thread._WorkItem.run = delayed(thread._WorkItem.run, _THREAD_JOB)
