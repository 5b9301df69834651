"""Seeded delays for tests and forked nodes. See plugins/random_delays.py."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import thread
from random import Random
from typing import Any, Final

SEED_VARIABLE: Final = "RANDOM_DELAY_SEED"
# The probability of a delay, and its maximum in seconds.
STATEMENT: Final = (0.3, 0.6)
_CALLBACK: Final = (0.01, 0.05)
_THREAD_JOB: Final = (0.05, 0.1)
# After the first second, a process is delayed for at most this share of the time.
_MAX_SHARE: Final = 0.25


def choose_delay(rng: Random, probability: float, max_seconds: float) -> float:
    """Return a delay with the given probability, or else 0. Most delays are short."""
    return max_seconds * rng.random() ** 2 if rng.random() < probability else 0.0


def delay_node(seed: str) -> None:
    """Delay the event loops and thread pools of this process and of its forks."""
    rng, budget, refilled_at = Random(seed), 1.0, time.monotonic()

    def delayed(run: Callable[[Any], None], limits: tuple[float, float]) -> Callable[[Any], None]:
        def wrapper(self: object) -> None:
            nonlocal budget, refilled_at
            if seconds := choose_delay(rng, *limits):
                now = time.monotonic()
                budget, refilled_at = min(1.0, budget + _MAX_SHARE * (now - refilled_at)), now
                if seconds <= budget:
                    budget -= seconds
                    time.sleep(seconds)
            run(self)

        return wrapper

    asyncio.Handle._run = delayed(asyncio.Handle._run, _CALLBACK)
    thread._WorkItem.run = delayed(thread._WorkItem.run, _THREAD_JOB)
