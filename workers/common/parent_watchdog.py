"""Kill a parent that has stopped reading heartbeats, so that its supervisord replaces it."""

import contextlib
import os
import signal

from swarmd.common import logs
from swarmd.system.processes import proc_stat, process_table, starvation

log = logs.get_logger(__name__)


class ParentWatchdog:
    """Counts heartbeats instead of time, so that a pause of the whole host is not a hang."""

    def __init__(self, setting: str, period_seconds: float) -> None:
        """Initialize the watchdog from the value of WATCHED_PARENT."""
        pid, seconds = setting.split()
        self._pid, self._limit, self._period = int(pid), float(seconds), period_seconds
        self._unread = 0
        self._silence = 0.0
        self._lost_seconds: starvation.LostSeconds | None = None

    def check(self, unread_bytes: int) -> None:
        """Call this before each heartbeat."""
        if self._lost_seconds and unread_bytes >= self._unread:
            self._silence += self._period - self._lost_seconds(self._period)
        else:
            self._silence = 0.0
        self._unread = unread_bytes
        is_late = unread_bytes and self._limit and os.getppid() == self._pid
        self._lost_seconds = starvation.measure(self._pid) if is_late else None
        if is_late and self._silence >= self._limit:
            log.error("killing the unresponsive parent process", extra=logs.fields(pid=self._pid))
            self._kill()

    def _kill(self) -> None:
        """Kill the parent and its suspended children, which would keep the state locked."""
        for pid in filter(proc_stat.is_suspended, process_table.all_pids()):
            with contextlib.suppress(OSError):
                if int(proc_stat.read(pid)[proc_stat.PARENT]) == self._pid:
                    os.kill(pid, signal.SIGKILL)
        with contextlib.suppress(ProcessLookupError):  # Another subprocess was faster.
            os.kill(self._pid, signal.SIGKILL)
