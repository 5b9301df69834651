"""Find the processes of tasks that have no cgroup, without blocking supervisord.

A scan reads the environment of every process on the host, which blocks if one of them is stuck.
"""

import math
import time
from collections import defaultdict
from typing import Final

from workers.agent.executors.supervisor.leftovers import find_processes
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue

_RETRY_SECONDS: Final = 0.5


class ProcessScanner:
    """The latest scan of /proc, which serves all tasks. Scans run in the queue's thread."""

    def __init__(self, instance: str, queue: WorkQueue) -> None:
        self._instance = instance
        self._queue = queue
        self._latest: tuple[float, dict[str, list[int]]] = (-math.inf, {})
        self._retry_at = 0.0
        self._ticket = 0

    def pids(self, task_id: str, since: float) -> list[int] | None:
        """Return a task's PIDs from a scan that began at or after a monotonic time.

        If there is none yet, return None and start one. The queue reports its end.
        """
        if self._latest[0] < since:
            self._queue.request_progress()
        is_idle = self._queue.is_done(self._ticket)
        started_at, pids = self._latest
        if started_at >= since:
            return pids.get(task_id, [])
        if is_idle and time.monotonic() >= self._retry_at:
            self._ticket = self._queue.submit(self._scan)
        return None

    def _scan(self) -> None:
        started_at, pids = time.monotonic(), defaultdict(list)
        try:
            for pid, task_id in find_processes(self._instance):
                pids[task_id].append(pid)
        except OSError:  # Out of descriptors.
            self._retry_at = time.monotonic() + _RETRY_SECONDS
        else:
            self._latest = started_at, pids
