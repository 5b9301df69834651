"""A share of each turn of the event loop, for work that anybody on the network can cause."""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import Final

_SECONDS_A_TURN: Final = 0.02


class Ration:
    """Runs work in the order of its arrival, and leaves the rest for the next turn."""

    def __init__(self) -> None:
        self._queue: deque[Callable[[], None]] = deque()

    def add(self, work: Callable[[], None]) -> None:
        if not self._queue:
            asyncio.get_running_loop().call_soon(self._run)
        self._queue.append(work)

    def _run(self) -> None:
        until = time.monotonic() + _SECONDS_A_TURN
        try:
            while self._queue and time.monotonic() < until:
                self._queue.popleft()()
        finally:
            if self._queue:
                asyncio.get_running_loop().call_soon(self._run)
