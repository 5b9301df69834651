"""On which ports the tasks of this node do not listen yet: a program runs before it opens them.

Until it does, others take those connections. One that is never seen to listen gets them in the end:
it may do so in a place of its own, where nobody sees it.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from swarmd.clock import Clock
from workers.agent.networks.ingress.listeners import list_listeners

_LONGEST_SECONDS: Final = 30.0

TaskPort = tuple[str, int]
"""A task, and a port of its."""


class ReadinessTracker:
    """Remembers who was heard, and since when the others are waited for."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since: dict[TaskPort, float] = {}

    def unready_ports(
        self, tasks: Iterable[tuple[str, int]], ports: Mapping[str, set[int]]
    ) -> set[TaskPort]:
        """`tasks` by id and process; `ports` are those that each is to listen on, by TCP."""
        now = self._clock.monotonic()
        found: set[TaskPort] = set()
        since: dict[TaskPort, float] = {}
        for task_id, pid in tasks:
            own = ((task_id, port) for port in ports.get(task_id, ()) if pid)
            begun = {one: self._since.get(one, now) for one in own}
            waited = {one for one, begin in begun.items() if now - begin < _LONGEST_SECONDS}
            there = _open(pid) if waited else frozenset()
            heard = {one for one in waited if one[1] in there}
            found |= waited - heard
            since |= begun | dict.fromkeys(heard, -_LONGEST_SECONDS)  # never asked again
        self._since = since
        return found


def _open(pid: int) -> frozenset[int]:
    return frozenset(one.port for one in list_listeners("tcp", str(pid)))
