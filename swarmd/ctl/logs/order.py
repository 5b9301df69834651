"""Sort log messages from several tasks by timestamp, using a bounded buffer.

Messages from different nodes arrive in no particular order. Each task's messages keep their order
even if its host's clock jumps, and the fragments of a line stay together.
"""

import heapq
import time
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from itertools import count
from typing import Final

from swarmd import api

WINDOW_BYTES: Final = 24 << 20
_ENTRY_BYTES: Final = 200  # the Python objects of a buffered message
_BACKLOG_PAUSE_SECONDS: Final = 0.2
_MAX_BACKLOG_SECONDS: Final = 1.0
Source = tuple[str, int]  # task ID and stream
Trim = Callable[[Iterable[api.LogMessage]], Iterator[api.LogMessage]]


async def in_order(
    responses: AsyncIterable[api.SubscribeLogsMessage], *, follow: bool, trim: Trim = iter
) -> AsyncIterator[Iterator[api.LogMessage]]:
    """Yield the messages in sorted batches. An error is raised after all received messages.

    With `follow`, only the backlog is sorted: the messages before the first pause. Each batch
    is lazy, and must be consumed before the next. `trim` selects the messages of the backlog.
    """
    from swarmd.common.concurrency import OwnedTasks, wait_any  # noqa: PLC0415 - asyncio is slow to import

    sorter, stream, owned = LogSorter(), aiter(responses), OwnedTasks()
    deadline = 0.0
    while True:
        receiving = owned.start(anext(stream, None))
        try:
            if follow and deadline:
                pause = min(_BACKLOG_PAUSE_SECONDS, deadline - time.monotonic())
                if pause <= 0 or not await wait_any([receiving], pause):
                    deadline = time.monotonic()
                    yield trim(sorter.drain())
                    trim = iter
            response = await receiving
        except Exception:
            yield trim(sorter.drain())
            raise
        finally:
            await owned.close()
        if response is None:
            yield trim(sorter.drain())
            return
        deadline = deadline or time.monotonic() + _MAX_BACKLOG_SECONDS
        yield (ready for message in response.messages for ready in sorter.add(message))


class LogSorter:
    """A buffer that releases log messages in timestamp order.

    They are stored serialized, because a parsed message keeps its whole response in memory.
    """

    def __init__(self, window_bytes: int = WINDOW_BYTES) -> None:
        self._window_bytes = window_bytes
        self._heap: list[tuple[int, int, bytes]] = []
        self._buffered_bytes = 0
        self._sequence = count()
        self._latest: dict[str, int] = {}
        self._partial_lines: dict[Source, int] = {}  # start times of unterminated lines

    def add(self, message: api.LogMessage) -> Iterator[api.LogMessage]:
        """Buffer a message, then yield the oldest messages until the buffer is within its limit."""
        encoded = message.SerializeToString()
        heapq.heappush(self._heap, (self._sort_time(message), next(self._sequence), encoded))
        self._buffered_bytes += len(encoded) + _ENTRY_BYTES
        while self._heap and self._buffered_bytes > self._window_bytes:
            yield self._pop()

    def drain(self) -> Iterator[api.LogMessage]:
        """Yield all remaining messages, oldest first."""
        while self._heap:
            yield self._pop()

    def _pop(self) -> api.LogMessage:
        _, _, encoded = heapq.heappop(self._heap)
        self._buffered_bytes -= len(encoded) + _ENTRY_BYTES
        return api.LogMessage.FromString(encoded)

    def _sort_time(self, message: api.LogMessage) -> int:
        task, source = message.context.task_id, (message.context.task_id, message.stream)
        timestamp = max(message.timestamp.ToNanoseconds(), self._latest.get(task, 0))
        timestamp = self._partial_lines.pop(source, timestamp)
        if not message.data.endswith(b"\n"):
            self._partial_lines[source] = timestamp
        self._latest[task] = max(timestamp, self._latest.get(task, 0))
        return timestamp
