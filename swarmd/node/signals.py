"""Signals, and a supervisord that is gone, become wishes in a queue; one loop acts on them."""

import asyncio
import contextlib
import enum
import os
import signal
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from swarmd.ipc.shutdown import SHUTDOWN_SIGNAL
from swarmd.supervision.exits import wait_for_exit

_SAME_WISH_SECONDS: Final = 0.25
"""What comes sooner is the same wish: `timeout`, or a terminal's foreground, signals twice."""


class Request(enum.Enum):
    STOP = enum.auto()
    SHUT_DOWN = enum.auto()  # stop the tasks, then the node
    KILL = enum.auto()  # a second signal: somebody does not want to wait
    RELOAD = enum.auto()


class RequestQueue:
    """The queue, and the rule that the second stop is a kill."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._queue: asyncio.Queue[Request] = asyncio.Queue()
        self._monotonic = monotonic
        self._stop_asked_at: float | None = None
        self._shutting_down = False

    async def next(self) -> Request:
        return await self._queue.get()

    def stop(self) -> None:
        """Somebody wants the node to stop, and wants it more the second time."""
        now = self._monotonic()
        if self._stop_asked_at is None:
            self._stop_asked_at = now
            if not self._shutting_down:  # supervisord follows a shutdown request with SIGTERM
                self._queue.put_nowait(Request.STOP)
        elif now - self._stop_asked_at >= _SAME_WISH_SECONDS:
            self._queue.put_nowait(Request.KILL)

    def shut_down(self) -> None:
        self._shutting_down = True
        self._queue.put_nowait(Request.SHUT_DOWN)

    def reload(self) -> None:
        self._queue.put_nowait(Request.RELOAD)

    def lose_supervisord(self) -> None:
        """Nobody is in a hurry: it only must not run beside the next one."""
        self._queue.put_nowait(Request.STOP)


@contextlib.contextmanager
def listen_for_signals(wishes: RequestQueue) -> Iterator[None]:
    """Handle the node's signals while the block runs, and ignore them afterwards.

    The process is about to exit then: a late Ctrl+C must not tear its last words.
    """
    loop = asyncio.get_running_loop()
    handlers = {
        signal.SIGINT: wishes.stop,
        signal.SIGTERM: wishes.stop,
        signal.SIGHUP: wishes.reload,
        SHUTDOWN_SIGNAL: wishes.shut_down,
    }
    for number, handler in handlers.items():
        loop.add_signal_handler(number, handler)
    try:
        yield
    finally:
        for number in handlers:
            loop.remove_signal_handler(number)
            signal.signal(number, signal.SIG_IGN)


async def watch_supervisord(wishes: RequestQueue, environment: Mapping[str, str]) -> None:
    """Wish to stop when the supervisord that started us is gone; else never return.

    The next supervisord starts a swarmd of its own, which this one would keep out.
    """
    if environment.get("SUPERVISOR_ENABLED"):
        supervisord = os.getppid()
        await wait_for_exit(supervisord)
        wishes.lose_supervisord()
