"""Merge the output of many tasks in time order, with bounded memory and open files."""

import asyncio
import heapq
import math
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from dataclasses import dataclass
from itertools import count
from typing import Final

from swarmd import api
from swarmd.api import times

MAX_OPEN_SOURCES: Final = 128
_MAX_BUFFERED_BYTES: Final = 24 << 20
_PREFETCH_BYTES: Final = 32 << 10
_CONCURRENT_OPENS: Final = 16

Messages = AsyncGenerator[api.LogMessage, None]


@dataclass(frozen=True, slots=True)
class Source:
    """The output of one task. It is not opened before the merge reaches `start`."""

    start: float
    open: Callable[[], Messages]


class _Cursor:
    """The next messages of a source. A short source is read at once, which closes its files.

    All but the first are serialized, because a parsed message takes about a kilobyte.
    """

    def __init__(self, messages: Messages) -> None:
        self.messages = messages
        self.first: api.LogMessage | None = None
        self.buffer: deque[bytes] = deque()
        self.size = 0


class _Merge:
    """The open sources, in a heap by the time of their next message."""

    def __init__(self, sources: Iterable[Source]) -> None:
        self._waiting = deque(sorted(sources, key=lambda source: source.start))
        self._heap: list[tuple[float, int, _Cursor]] = []
        self._open: set[_Cursor] = set()
        self._buffered = 0
        self._sequence = count()

    async def messages(self) -> Messages:
        while self._heap or self._waiting:
            if sources := self._take_due():
                cursors = [_Cursor(source.open()) for source in sources]
                self._open.update(cursors)
                async with asyncio.TaskGroup() as group:
                    for cursor in cursors:
                        group.create_task(self._advance(cursor))
                for cursor in cursors:
                    self._push(cursor, next(self._sequence))
                continue
            _, order, cursor = heapq.heappop(self._heap)
            stream, is_partial = None, True
            while is_partial and (message := cursor.first) and stream in (None, message.stream):
                stream = message.stream
                is_partial = not message.data.endswith(b"\n")  # Keep its fragments together.
                yield message
                await self._advance(cursor)
            self._push(cursor, order)

    async def close(self) -> None:
        for cursor in self._open:
            await cursor.messages.aclose()

    def _take_due(self) -> list[Source]:
        """Return the sources that may have the next message, as far as the limits allow."""
        if not self._waiting or self._buffered >= _MAX_BUFFERED_BYTES:
            return []
        now = self._heap[0][0] if self._heap else self._waiting[0].start
        limit = min(_CONCURRENT_OPENS, MAX_OPEN_SOURCES - len(self._open))
        due: list[Source] = []
        while len(due) < limit and (self._waiting[0].start if self._waiting else math.inf) <= now:
            due.append(self._waiting.popleft())
        return due

    async def _advance(self, cursor: _Cursor) -> None:
        if not cursor.buffer:
            await self._fill(cursor)
        cursor.first = api.LogMessage.FromString(cursor.buffer.popleft()) if cursor.buffer else None

    async def _fill(self, cursor: _Cursor) -> None:
        self._buffered -= cursor.size
        cursor.size = 0
        while cursor in self._open and cursor.size < _PREFETCH_BYTES:
            message = await anext(cursor.messages, None)
            if message is None:
                self._open.remove(cursor)
            else:
                cursor.buffer.append(message.SerializeToString())
                cursor.size += len(cursor.buffer[-1])
        self._buffered += cursor.size

    def _push(self, cursor: _Cursor, order: int) -> None:
        if cursor.first:
            heapq.heappush(self._heap, (times.seconds(cursor.first.timestamp), order, cursor))


async def merge(sources: Iterable[Source]) -> Messages:
    """Yield the messages of all sources in time order, and each source's in their own order.

    If more sources overlap than the limits allow, the excess ones start late and out of order.
    """
    state = _Merge(sources)
    try:
        async for message in state.messages():
            yield message
    finally:
        await state.close()
