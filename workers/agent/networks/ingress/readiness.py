"""Track the ports that local tasks have not started listening on yet.

Until a task opens a port, its connections go to other tasks. After a timeout the task receives them
anyway, because it may be listening in a namespace that is not visible from here.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched
from swarmd.rules.networking import endpoints
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.view import RoutingView, TaskPort

_TIMEOUT: Final = 30.0
_POLL_INTERVAL: Final = 0.1
_MIN_START_SECONDS: Final = 60.0
_START_FACTOR: Final = 3


class ReadinessTracker:
    """The readiness of each local task's ports."""

    def __init__(self, host: NetworkHost, clock: Clock) -> None:
        self._host = host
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
            listening = (self._host.listening_ports(pid) if pending else None) or ()
            ready = {key for key in pending if key[1] in listening}
            unready |= pending - ready
            # Mark ready ports as timed out, so that they are not checked again.
            first_seen |= starts | dict.fromkeys(ready, -_TIMEOUT)
        self._first_seen = first_seen
        return unready


def allowed_seconds(task: api.Task) -> float:
    """Return how long a task may take to listen, or 0 if no earlier run of its replica has."""
    earlier = max(task.past.listen_seconds, task.status.listen_seconds)
    return _MIN_START_SECONDS + _START_FACTOR * earlier if earlier else 0.0


async def wait_listening(
    task: api.Task, view: Watched[RoutingView], host: NetworkHost, clock: Clock
) -> str:
    """Wait until a start-first replacement listens on one of its published TCP ports.

    The old task is stopped as soon as the new one is reported as running. Return an error if the
    new one does not listen in time, although an earlier task did.
    """
    record, pid = endpoints.of_task(task), task.status.container.pid
    if record is None:
        return ""
    ports = {
        record.chosen_ports.get(port.target_port, port.target_port)
        for port in task.endpoint.ports
        if port.protocol == api.PortConfig.TCP
    }
    allowed = allowed_seconds(task)
    deadline = clock.monotonic() + (allowed or _TIMEOUT)
    while ports and has_predecessor(task, view.value):
        if (listening := host.listening_ports(pid)) is None or ports & listening:
            break
        if clock.monotonic() >= deadline:
            return TaskCondition.NOT_LISTENING.text(min(ports)) if allowed else ""
        await clock.sleep(_POLL_INTERVAL)
    return ""


def has_predecessor(task: api.Task, view: RoutingView) -> bool:
    """Return whether another task serves the same slot, or the same node in a global service."""
    return any(
        other.id != task.id and (other.slot or other.node_id) == (task.slot or task.node_id)
        for other in view.service_tasks(task.service_id)
    )
