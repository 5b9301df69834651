"""A small per-subscriber queue that applies backpressure to log publishers."""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Final

from swarmd import api
from swarmd.errors import NotFoundError

MAX_BYTES: Final = 1 << 20
# gRPC clients accept 4 MiB in a message by default, and publishers send no more than that.
_MAX_BATCH_BYTES: Final = 256 << 10


class Outbox:
    """One subscriber's queue of log messages, between any number of publishers and one reader."""

    def __init__(self, subscription_id: str) -> None:
        self._id = subscription_id
        self._queue: deque[tuple[Sequence[api.LogMessage], int]] = deque()
        self._bytes = 0
        self._is_closed = False
        self._changed = asyncio.Condition()

    async def put(self, messages: Sequence[api.LogMessage]) -> None:
        """Wait for capacity and add the messages. Raises NotFoundError if the outbox is closed."""
        if not messages:
            return
        async with self._changed:
            await self._changed.wait_for(lambda: self._is_closed or self._bytes < MAX_BYTES)
            if self._is_closed:
                raise NotFoundError("subscription", self._id)
            size = sum(message.ByteSize() for message in messages)
            self._queue.append((messages, size))
            self._bytes += size
            self._changed.notify_all()

    async def close(self) -> None:
        """Stop accepting messages. Queued messages can still be read."""
        async with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    async def next(self) -> list[api.LogMessage]:
        """Wait for the next batch of messages. Returns an empty list once closed and drained."""
        async with self._changed:
            await self._changed.wait_for(lambda: self._queue or self._is_closed)
            batch: list[api.LogMessage] = []
            batch_bytes = 0
            while self._queue and (
                not batch or batch_bytes + self._queue[0][1] <= _MAX_BATCH_BYTES
            ):
                messages, size = self._queue.popleft()
                batch += messages
                batch_bytes += size
            self._bytes -= batch_bytes
            self._changed.notify_all()
            return batch
