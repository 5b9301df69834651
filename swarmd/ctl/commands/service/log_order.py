"""Messages of many tasks by their time (pure), as far as a window of bytes reaches.

Nodes send what they have as it comes. A task's own messages keep their order, whatever its host's
clock did, and a line that came in pieces stays whole.
"""

import heapq
from collections.abc import Iterator
from itertools import count
from typing import Final

from swarmd import api

WINDOW_BYTES: Final = 32 << 20
NO_BUFFERING: Final = -1
Source = tuple[str, int]  # a task and its stream


class LogSorter:
    """Takes messages as they come, and gives those back whose turn it is."""

    def __init__(self, window_bytes: int = WINDOW_BYTES) -> None:
        self._window_bytes = window_bytes
        self._waiting: list[tuple[int, int, api.LogMessage]] = []
        self._bytes = 0
        self._numbers = count()
        self._latest: dict[str, int] = {}
        self._begun: dict[Source, int] = {}  # when a line began whose end has not come

    def add(self, message: api.LogMessage) -> Iterator[api.LogMessage]:
        """The earliest, while more than the window's bytes wait."""
        heapq.heappush(self._waiting, (self._time(message), next(self._numbers), message))
        self._bytes += len(message.data)
        while self._waiting and self._bytes > self._window_bytes:
            yield self._pop()

    def drain(self) -> Iterator[api.LogMessage]:
        """All that waits still."""
        while self._waiting:
            yield self._pop()

    def _pop(self) -> api.LogMessage:
        _, _, message = heapq.heappop(self._waiting)
        self._bytes -= len(message.data)
        return message

    def _time(self, message: api.LogMessage) -> int:
        task, source = message.context.task_id, (message.context.task_id, message.stream)
        written = max(message.timestamp.ToNanoseconds(), self._latest.get(task, 0))
        written = self._begun.pop(source, written)
        if not message.data.endswith(b"\n"):
            self._begun[source] = written
        self._latest[task] = max(written, self._latest.get(task, 0))
        return written
