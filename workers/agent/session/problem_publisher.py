"""Send this node's problems to the managers, by registering again with a new description."""

import math
from typing import Final

from grpc import aio

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.rules.scheduling import node_problems
from workers.agent.common.problems import Problems
from workers.agent.session.description import DescriptionChangedError

_MIN_INTERVAL_SECONDS: Final = 0.25
_MAX_INTERVAL_SECONDS: Final = 8.0
_SETTLED_SECONDS: Final = 60.0


class ProblemPublisher:
    """The problems as the managers see them.

    A problem that starts or ends is published at once, or after a growing interval if that keeps
    happening. A new message for the same problem is published at most once a minute.
    """

    def __init__(self, problems: Problems, clock: Clock) -> None:
        self._problems = problems
        self._clock = clock
        self._published = problems.current
        self._published_at = -math.inf
        self._interval = _MIN_INTERVAL_SECONDS

    def describe(self, description: api.NodeDescription) -> None:
        """Add the published problems to the node description."""
        self._publish()
        node_problems.describe(description, self._published)

    async def follow(self, _channel: aio.Channel) -> None:
        """Raise DescriptionChangedError once the managers need a new description."""
        registered = self._published
        while True:
            seconds = self._publish()
            if self._published != registered:
                raise DescriptionChangedError
            await wait_event(self._problems.changes.next, self._clock, seconds)

    def _publish(self) -> float | None:
        """Publish a change if it is due. If one has to wait, return the remaining seconds."""
        current, now = self._problems.current, self._clock.monotonic()
        if current == self._published:
            return None
        elapsed = now - self._published_at
        interval = _SETTLED_SECONDS if current.keys() == self._published.keys() else self._interval
        if elapsed < interval:
            return interval - elapsed
        longer = min(2 * self._interval, _MAX_INTERVAL_SECONDS)
        self._interval = _MIN_INTERVAL_SECONDS if elapsed >= _SETTLED_SECONDS else longer
        self._published, self._published_at = current, now
        return None
