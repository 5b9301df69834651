"""The processes that have requested a stop, and may outlive their own task for a limited time.

Otherwise, `supervisorctl restart all` would be killed between its stop and its start. They stay in
the task's cgroup and keep its mark, so its limits and every later cleanup still apply.
"""

import contextlib
import os
import time
from collections.abc import Iterable
from typing import Final

from swarmd.system.processes import proc_stat
from swarmd.system.processes.proc_stat import start_time
from workers.agent.executors.supervisor.plugin.dispatchers import Dispatchers

_READ_BYTES: Final = 1 << 16


class Spared:
    """Some processes of a task, with their descendants and the process groups that they lead."""

    def __init__(self) -> None:
        self.deadline = 0.0
        self.survives_stop = False
        """Whether they requested this task's stop. If not, they only outlive an exit or crash."""
        self._start_times: dict[int, bytes] = {}

    def add(self, pids: Iterable[int]) -> None:
        pids = self.running().union(pids)
        self._start_times = {pid: started for pid in pids if (started := start_time(pid))}

    def running(self) -> set[int]:
        """Return the processes that were added and have not exited."""
        return {pid for pid, started in self._start_times.items() if start_time(pid) == started}

    def others(self, pids: list[int]) -> list[int]:
        """Return the processes that are not spared at present."""
        roots = self.running() if time.monotonic() < self.deadline else set()
        return [pid for pid in pids if not _descends(pid, roots)]


class OutputSink:
    """Discards the rest of an ended task's output, so that writers get no SIGPIPE."""

    def __init__(self, pipe: int, dispatchers: Dispatchers) -> None:
        self._pipe, self._dispatchers = os.dup(pipe), dispatchers
        dispatchers.add({self._pipe: self})

    def readable(self) -> bool:
        return True

    def handle_read_event(self) -> None:
        if not os.read(self._pipe, _READ_BYTES):
            self._dispatchers.remove([self._pipe])
            os.close(self._pipe)

    def handle_error(self) -> None:
        """Continue, because the pipe was only empty."""


def _descends(pid: int, roots: set[int]) -> bool:
    with contextlib.suppress(OSError):  # PID 0 has no entry, which ends the loop.
        while roots.isdisjoint((pid, os.getpgid(pid))):
            pid = int(proc_stat.read(pid)[proc_stat.PARENT])
        return True
    return False
