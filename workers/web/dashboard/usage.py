"""The recent CPU and memory use of each service, sampled only while a dashboard is open."""

import asyncio
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from grpc import aio

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.stats_pb2 import StatsRequest, TaskStats
from swarmd.rpc.task_stats import read_nodes
from workers.web.dashboard.views import View

HISTORY_SECONDS: Final = 600.0
_FIRST_INTERVAL: Final = 1.0
_MIN_INTERVAL: Final = 5.0
_INTERVAL_PER_TASK: Final = 0.01  # limits both the load and the total number of points
_INTERVAL_PER_NODE: Final = 0.1


class Point(NamedTuple):
    """The sum over a service's tasks at one time."""

    at: float
    cpu_percent: float
    memory_bytes: int
    tasks: int


class UsageHistory:
    """The samples of the last ten minutes."""

    def __init__(self) -> None:
        self._points: dict[str, deque[Point]] = defaultdict(deque)
        self._interval = _MIN_INTERVAL
        self.latest: dict[str, View] = {}
        """The last sample by service ID, with the uptime of the task that started last."""

    async def sample(
        self, channel: aio.Channel, all_tasks: Callable[[], Iterable[api.Task]]
    ) -> None:
        """Sample until cancelled. Nodes that cannot report are left out."""
        previous: Mapping[str, TaskStats] | None = None
        while True:
            running = [task for task in all_tasks() if tasks.is_assigned(task)]
            node_ids = {task.node_id for task in running}
            current = (await read_nodes(channel, node_ids, StatsRequest())).tasks
            self._interval = max(
                _MIN_INTERVAL, _INTERVAL_PER_TASK * len(running), _INTERVAL_PER_NODE * len(node_ids)
            )
            if previous is not None:
                self.add(previous, current, time.time())
            await asyncio.sleep(_FIRST_INTERVAL if previous is None else self._interval)
            previous = current

    def add(
        self, previous: Mapping[str, TaskStats], current: Mapping[str, TaskStats], now: float
    ) -> None:
        """Add a point for each service that has a measured task, and discard old points."""
        by_service = defaultdict(list)
        for stats in current.values():
            by_service[stats.service_id].append(stats)
        self.latest = {}
        for service_id, measured in by_service.items():
            cpu = sum(_cpu_percent(previous.get(stats.task_id), stats) for stats in measured)
            memory = sum(stats.memory_bytes for stats in measured)
            self._points[service_id].append(Point(now, round(cpu, 2), memory, len(measured)))
            uptime = round(min(stats.uptime_seconds for stats in measured))
            self.latest[service_id] = {"cpu": round(cpu, 1), "memory": memory, "uptime": uptime}
        for service_id, points in list(self._points.items()):
            while points and abs(now - points[0].at) > HISTORY_SECONDS:
                points.popleft()
            if not points:
                del self._points[service_id]

    def view(self, service_id: str, now: float) -> View:
        """Return the points of a service, oldest first."""
        points = [point for point in self._points.get(service_id, ()) if point.at <= now]
        recent = [point for point in points if now - point.at <= HISTORY_SECONDS]
        return {"now": now, "interval": self._interval, "points": recent}


def _cpu_percent(previous: TaskStats | None, current: TaskStats) -> float:
    """Return the average use since the previous sample, or since the start of a new process."""
    if previous is None or previous.uptime_seconds >= current.uptime_seconds:
        previous = TaskStats()
    seconds = max(_FIRST_INTERVAL, current.uptime_seconds - previous.uptime_seconds)
    return 100 * max(0.0, current.cpu_seconds - previous.cpu_seconds) / seconds
