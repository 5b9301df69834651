"""Convert signals and the exit of supervisord into queued requests."""

import asyncio
import contextlib
import enum
import os
import signal
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from swarmd.ipc.shutdown import SHUTDOWN_SIGNAL
from swarmd.supervision.child import wait_for_exit

_DUPLICATE_SIGNAL_SECONDS: Final = 0.25
"""Signals within this interval count as one, because `timeout` and terminals can send two."""


class Request(enum.Enum):
    STOP = enum.auto()
    SHUT_DOWN = enum.auto()  # stop the tasks, then the node
    KILL = enum.auto()  # a second stop signal
    RELOAD = enum.auto()


class RequestQueue:
    """Requests from signal handlers, consumed by a single task."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._queue: asyncio.Queue[Request] = asyncio.Queue()
        self._monotonic = monotonic
        self._stop_requested_at: float | None = None
        self._shutting_down = False

    async def next(self) -> Request:
        return await self._queue.get()

    def stop(self) -> None:
        """Request a graceful stop the first time, and a kill after that."""
        now = self._monotonic()
        if self._stop_requested_at is None:
            self._stop_requested_at = now
            if not self._shutting_down:  # supervisord follows a shutdown request with SIGTERM
                self._queue.put_nowait(Request.STOP)
        elif now - self._stop_requested_at >= _DUPLICATE_SIGNAL_SECONDS:
            self._queue.put_nowait(Request.KILL)

    def shut_down(self) -> None:
        self._shutting_down = True
        self._queue.put_nowait(Request.SHUT_DOWN)

    def reload(self) -> None:
        self._queue.put_nowait(Request.RELOAD)

    def lose_supervisord(self) -> None:
        """Request a graceful stop that never escalates to a kill."""
        self._queue.put_nowait(Request.STOP)

    @contextlib.contextmanager
    def listen_for_signals(self) -> Iterator[None]:
        """Handle the node's signals during the block, and ignore them afterwards.

        The process is then about to exit, and a late Ctrl+C must not interrupt its last messages.
        """
        loop = asyncio.get_running_loop()
        handlers = {
            signal.SIGINT: self.stop,
            signal.SIGTERM: self.stop,
            signal.SIGHUP: self.reload,
            SHUTDOWN_SIGNAL: self.shut_down,
        }
        for number, handler in handlers.items():
            loop.add_signal_handler(number, handler)
        try:
            yield
        finally:
            for number in handlers:
                loop.remove_signal_handler(number)
                signal.signal(number, signal.SIG_IGN)

    async def watch_supervisord(self, environment: Mapping[str, str]) -> None:
        """Request a stop when the supervisord that started this process exits.

        Otherwise this node would hold the lock against the one that the next supervisord starts.
        """
        if environment.get("SUPERVISOR_ENABLED"):
            supervisord = os.getppid()
            await wait_for_exit(supervisord)
            self.lose_supervisord()
