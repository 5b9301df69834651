"""Continue a log stream on a new connection, without losing or repeating lines.

The API has no cursor, so the new subscription overlaps the old one. The position in each task's
stream is a timestamp and the number of messages that were printed with it.
"""

import math
from typing import Final

from swarmd import api
from swarmd.ctl.logs.order import Source

_OVERLAP_NANOS: Final = 10**9  # nodes compare timestamps as floating-point numbers
_Position = tuple[int, float]


class LogPositions:
    """The messages that a subscription has printed. `start_nanos` is the time of its request."""

    def __init__(self, options: api.LogSubscriptionOptions, start_nanos: int) -> None:
        self._has_tail = options.tail != 0
        self._start = start_nanos
        self._first: dict[str, int] = {}
        self._printed: dict[Source, _Position] = {}
        self._replaying: dict[Source, _Position | None] | None = None

    def record(self, message: api.LogMessage) -> None:
        """Note that a message was printed."""
        source, time = _locate(message)
        first = self._first.setdefault(source[0], time)
        last, count = self._printed.get(source, (time, 0))
        if self._has_tail and time == first < self._start:
            count = math.inf  # --tail may have omitted lines with the same timestamp
        elif time != last:
            count = 0
        self._printed[source] = time, count + 1

    def rewind(self, options: api.LogSubscriptionOptions) -> None:
        """Change the options so that they cover every message that has not been printed."""
        self._replaying = dict(self._printed)
        if self._has_tail:
            oldest = min((self._start, *(time for time, _ in self._printed.values())))
            options.tail = 0
            options.since.FromNanoseconds(
                max(options.since.ToNanoseconds(), oldest - _OVERLAP_NANOS)
            )

    def is_replayed(self, message: api.LogMessage) -> bool:
        """Return whether a message precedes the position at which its stream was interrupted."""
        if self._replaying is None:
            return False
        source, time = _locate(message)
        omitted = (self._first.get(source[0], self._start), math.inf) if self._has_tail else None
        if (position := self._replaying.get(source, omitted)) is None:
            return False
        last, count = position
        if time == last and count:
            self._replaying[source] = last, count - 1
        elif time >= last:
            self._replaying[source] = None  # from here on, the node's clock may also go back
            return False
        return True


def _locate(message: api.LogMessage) -> tuple[Source, int]:
    return (message.context.task_id, message.stream), message.timestamp.ToNanoseconds()
