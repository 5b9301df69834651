"""Pass log output from supervisord's loop to the thread that writes it."""

import time
from collections.abc import Callable
from functools import partial
from typing import Final

from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue

_MAX_LOG_BYTES: Final = 2 << 20  # more than one read
_MAX_QUEUE_BYTES: Final = 16 << 20
_CHUNK_OVERHEAD_BYTES: Final = 512
_STALL_SECONDS: Final = 5.0


class QueuedLog:
    """The backlog of one log. `write` receives each chunk and its time in the queue's thread.

    A source pauses while its backlog is full, so that a healthy disk loses nothing. Once the queue
    has stalled, the source continues and its further output is dropped.
    """

    def __init__(self, queue: WorkQueue, write: Callable[[bytes, float], None]) -> None:
        self._queue = queue
        self._write = write
        self._submitted_bytes = 0
        self._written_bytes = 0  # Only the queue's thread changes this.

    def put(self, data: bytes) -> None:
        self.submit(partial(self._write, data), len(data) + _CHUNK_OVERHEAD_BYTES)

    def submit(self, write: Callable[[float], None], size: int) -> bool:
        """Queue a write that holds `size` bytes. Return False if it is dropped."""
        if self._is_full() and self._is_stalled():
            return False
        self._submitted_bytes += size
        self._queue.submit(partial(self._run, write, time.time(), size), size)
        return True

    def should_pause(self) -> bool:
        """Return whether the source should wait. If so, the queue reports its next progress."""
        if not self._is_full() or self._is_stalled():
            return False
        self._queue.request_progress()
        return self._is_full()

    def _is_full(self) -> bool:
        backlog = self._submitted_bytes - self._written_bytes
        return backlog > _MAX_LOG_BYTES or self._queue.size > _MAX_QUEUE_BYTES

    def _is_stalled(self) -> bool:
        return self._queue.lag > _STALL_SECONDS

    def _run(self, write: Callable[[float], None], now: float, size: int) -> None:
        try:
            write(now)
        finally:
            self._written_bytes += size
