"""Continue a log stream on a new connection, without losing or repeating lines.

The API has no cursor, so the new subscription overlaps the old one. The position in each task's
stream is a timestamp and the number of bytes that were delivered with it.
"""

import sys
from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.rules.runtime.log_blocks import Passage

_OVERLAP_NANOS: Final = 10**9  # nodes compare timestamps as floating-point numbers
_ALL_BYTES: Final = sys.maxsize
_Source = tuple[str, int]  # task ID and stream
_Position = tuple[int, int]


class LogPositions:
    """The lines that a subscription has delivered. `start_nanos` is the time of its request."""

    def __init__(self, options: api.LogSubscriptionOptions, start_nanos: int) -> None:
        self._has_tail = options.tail != 0
        self._start = start_nanos
        self._first: dict[str, int] = {}
        self._delivered: dict[_Source, _Position] = {}
        self._replaying: dict[_Source, _Position | None] | None = None

    def record(self, passages: Iterable[Passage]) -> None:
        """Note that passages were delivered."""
        for time, stream, data, origin in passages:
            source = origin.task_id, stream
            first = self._first.setdefault(origin.task_id, time)
            last, size = self._delivered.get(source, (time, 0))
            if self._has_tail and time == first < self._start:
                size = _ALL_BYTES  # The tail may have omitted lines with the same timestamp.
            elif time != last:
                size = 0
            self._delivered[source] = time, size + len(data)

    def rewind(self, options: api.LogSubscriptionOptions) -> None:
        """Change the options so that they cover every line that has not been delivered."""
        self._replaying = dict(self._delivered)
        if self._has_tail:
            oldest = min((self._start, *(time for time, _ in self._delivered.values())))
            options.tail = 0
            options.since.FromNanoseconds(
                max(options.since.ToNanoseconds(), oldest - _OVERLAP_NANOS)
            )

    def omit_replayed(self, passages: list[Passage]) -> list[Passage]:
        """Return what follows the position at which each stream was interrupted."""
        if (positions := self._replaying) is None:
            return passages
        new = []
        for passage in passages:
            time, stream, data, origin = passage
            source = origin.task_id, stream
            omitted = self._first.get(origin.task_id, self._start), _ALL_BYTES
            last, size = positions.get(source, omitted if self._has_tail else None) or (time, 0)
            if time == last and size >= len(data):
                positions[source] = last, size - len(data)
            elif time >= last:
                positions[source] = None  # From here on, the node's clock may also go back.
                new.append(passage._replace(data=data[size:]) if time == last else passage)
        return new
