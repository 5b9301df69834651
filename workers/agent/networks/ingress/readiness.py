"""Track the ports that local tasks have not started listening on yet.

Until a task opens a port, its connections go to other tasks. After a timeout the task receives them
anyway, because it may be listening in a namespace that is not visible from here.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from swarmd.clock import Clock
from workers.agent.networks.ingress.listeners import list_listeners

_TIMEOUT: Final = 30.0

TaskPort = tuple[str, int]
"""A task ID and a port number."""


class ReadinessTracker:
    """The readiness of each local task's ports."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._first_seen: dict[TaskPort, float] = {}

    def unready_ports(
        self, tasks: Iterable[tuple[str, int]], ports: Mapping[str, set[int]]
    ) -> set[TaskPort]:
        """Return the ports that are not open yet.

        `tasks` contains (task ID, PID) pairs, and `ports` maps task IDs to their expected TCP
        ports.
        """
        now = self._clock.monotonic()
        unready: set[TaskPort] = set()
        first_seen: dict[TaskPort, float] = {}
        for task_id, pid in tasks:
            expected = ((task_id, port) for port in ports.get(task_id, ()) if pid)
            starts = {key: self._first_seen.get(key, now) for key in expected}
            pending = {key for key, start in starts.items() if now - start < _TIMEOUT}
            listening = _listening_ports(pid) if pending else frozenset()
            ready = {key for key in pending if key[1] in listening}
            unready |= pending - ready
            # Mark ready ports as timed out, so that they are not checked again.
            first_seen |= starts | dict.fromkeys(ready, -_TIMEOUT)
        self._first_seen = first_seen
        return unready


def _listening_ports(pid: int) -> frozenset[int]:
    return frozenset(listener.port for listener in list_listeners("tcp", str(pid)))
