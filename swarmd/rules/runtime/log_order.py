"""Sort the output of several tasks, and select the last lines of each replica.

Each task's lines keep their order even if its host's clock jumps, and the fragments of a line stay
together.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from operator import itemgetter
from typing import Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.rules.runtime.log_blocks import Passage

WINDOW_BYTES: Final = 32 << 20
_PASSAGE_BYTES: Final = 250  # the Python objects of a buffered passage
_TOLERANCE_SECONDS: Final = 1.0


def _measure(passages: Sequence[Passage]) -> int:
    return sum(len(passage.data) for passage in passages) + len(passages) * _PASSAGE_BYTES


class LogSorter:
    """A buffer that releases passages in time order, and holds back at least `window_bytes`."""

    def __init__(self, window_bytes: float = WINDOW_BYTES) -> None:
        self._window_bytes = window_bytes
        self._pending: list[tuple[int, Passage]] = []
        self._bytes = 0
        self._latest: dict[str, int] = {}
        self._partial_lines: dict[tuple[str, int], int] = {}  # when each one began

    def add(self, passages: Sequence[Passage]) -> list[Passage]:
        """Buffer passages. If that fills the buffer, return the oldest ones."""
        for passage in passages:
            nanos, stream, data, origin = passage
            task = origin.task_id
            latest = self._latest.get(task, 0)
            if self._partial_lines:
                nanos = self._partial_lines.pop((task, stream), max(nanos, latest))
            else:
                nanos = max(nanos, latest)
            if not data.endswith(b"\n"):
                self._partial_lines[task, stream] = nanos
            self._latest[task] = max(nanos, latest)
            self._pending.append((nanos, passage))
        self._bytes += _measure(passages)
        # Sorting after each block would take quadratic time.
        return self._release(self._window_bytes) if self._bytes > 1.5 * self._window_bytes else []

    def drain(self) -> list[Passage]:
        """Return all remaining passages, oldest first."""
        self._pending.sort(key=itemgetter(0))
        released = list(map(itemgetter(1), self._pending))
        self._pending, self._bytes = [], 0
        return released

    def _release(self, kept_bytes: float) -> list[Passage]:
        self._pending.sort(key=itemgetter(0))
        released = []
        for _, passage in self._pending:
            if self._bytes <= kept_bytes:
                break
            released.append(passage)
            self._bytes -= len(passage.data) + _PASSAGE_BYTES
        del self._pending[: len(released)]
        return released


class ReplicaTails:
    """A buffer for the last lines of each replica. Nodes send those of each of its tasks."""

    def __init__(self, count: int, known: Iterable[api.Task], now: Callable[[], float]) -> None:
        self._count = count
        self._tasks = {task.id: task for task in known}
        self._now = now
        self._passages: list[Passage] = []
        self._bytes = 0
        self._limit = WINDOW_BYTES

    def add(self, passages: Sequence[Passage]) -> list[Passage]:
        """Buffer passages. None is released, because later ones may displace it."""
        self._passages += passages
        self._bytes += _measure(passages)
        if self._bytes > self._limit:
            self._passages = self.drain()
            self._bytes = _measure(self._passages)
            self._limit = max(WINDOW_BYTES, 2 * self._bytes)
        return []

    def drain(self) -> list[Passage]:
        """Return the selected lines, oldest first."""
        sorter = LogSorter(math.inf)
        sorter.add(self._passages)
        self._passages, self._bytes = [], 0
        passages = sorter.drain()
        if self._clock_went_back(passages):
            passages.sort(key=self._rank_task)
        return self._trim(passages)

    def _clock_went_back(self, passages: Iterable[Passage]) -> bool:
        """Return whether a task that has ended has a line from after its end, or the future."""
        now = self._now()
        for task_id, nanos in {item.origin.task_id: item.nanos for item in passages}.items():
            task = self._tasks.get(task_id)
            if task is None or tasks.is_terminal(task):
                end = times.seconds(task.status.timestamp) if task else now
                if nanos / times.NANOS > min(end or now, now) + _TOLERANCE_SECONDS:
                    return True
        return False

    def _rank_task(self, passage: Passage) -> tuple[bool, int]:
        """Order tasks without a clock: by their last change in the store, running ones last."""
        task = self._tasks.get(passage.origin.task_id)
        return (tasks.is_running(task), task.meta.version.index) if task else (False, 0)

    def _trim(self, passages: Sequence[Passage]) -> list[Passage]:
        kept, lines, seen = [], Counter[object](), set()
        for passage in reversed(passages):
            _, stream, data, origin = passage
            task = self._tasks.get(origin.task_id)
            slot = task.slot if task else origin.removed_slot
            replica, source = (origin.service_id, slot or origin.node_id), (origin.task_id, stream)
            room = self._count - lines[replica]
            # An unterminated end is otherwise the first fragment of a line that has been counted.
            count = data.count(b"\n") + (not data.endswith(b"\n") and source not in seen)
            seen.add(source)
            lines[replica] += count
            if count <= room:
                kept.append(passage)
            elif room >= 0 and (rest := b"".join(data.split(b"\n", count - room)[count - room :])):
                kept.append(passage._replace(data=rest))
        return kept[::-1]
