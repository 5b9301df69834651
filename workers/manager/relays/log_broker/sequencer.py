"""Merge the log lines of several nodes in time order. Each node sends its own lines in order."""

import asyncio
import heapq
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from workers.manager.relays.log_broker.outbox import Outbox

_BATCH_BYTES: Final = 64 << 10


@dataclass(slots=True)
class _Batch:
    messages: deque[api.LogMessage] = field(default_factory=deque)
    size: int = 0  # including the messages that were already passed on
    done: asyncio.Event = field(default_factory=asyncio.Event)


class Sequencer:
    """A merge that holds one batch per node, and waits while an expected node has none."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._expected: set[str] = set()
        self._starved: set[str] = set()  # expected nodes without a batch
        self._batches: dict[str, _Batch] = {}
        self._heap: list[tuple[int, int, str]] = []  # the time of each batch's next line
        self._changed = asyncio.Event()
        self._is_ending = False
        self._is_closed = False

    def expect(self, node_ids: Sequence[str]) -> None:
        """Hold back all lines until these nodes have sent theirs or have finished."""
        self._expected.update(node_ids)
        self._starved.update(node_ids)

    def finish(self, node_id: str) -> None:
        """Stop waiting for a node. Its lines are still accepted, but may be out of order."""
        self._expected.discard(node_id)
        self._starved.discard(node_id)
        self._changed.set()

    def end(self) -> None:
        """Make `run` return after it has passed on the remaining lines."""
        self._is_ending = True
        self._changed.set()

    async def put(self, node_id: str, messages: Sequence[api.LogMessage]) -> None:
        """Add lines to a node's batch. If it is full, wait until it has been passed on."""
        while (batch := self._batches.get(node_id)) and batch.size >= _BATCH_BYTES:
            await batch.done.wait()
        if self._is_closed:
            await self._outbox.put(messages)
            return
        if not messages:
            return
        if batch is None:
            batch = self._batches[node_id] = _Batch()
            self._starved.discard(node_id)
            self._push(node_id, messages[0])
            self._changed.set()
        batch.messages += messages
        batch.size += sum(message.ByteSize() for message in messages)

    async def run(self) -> None:
        """Move lines to the outbox until `end` is called."""
        try:
            while self._heap or not self._is_ending:
                self._changed.clear()
                if batch := self._next_batch():
                    await self._outbox.put(batch)
                else:
                    await self._changed.wait()
        finally:
            self._is_closed = True
            while self._batches:
                self._batches.popitem()[1].done.set()

    def _next_batch(self) -> list[api.LogMessage]:
        batch: list[api.LogMessage] = []
        size = 0
        while self._heap and not self._starved and size < _BATCH_BYTES:
            node_id = heapq.heappop(self._heap)[2]
            messages = self._batches[node_id].messages
            batch.append(messages.popleft())
            size += batch[-1].ByteSize()
            if messages:
                self._push(node_id, messages[0])
                continue
            self._batches.pop(node_id).done.set()
            if node_id in self._expected:
                self._starved.add(node_id)
        return batch

    def _push(self, node_id: str, message: api.LogMessage) -> None:
        heapq.heappush(self._heap, (message.timestamp.seconds, message.timestamp.nanos, node_id))
