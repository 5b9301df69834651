"""Read a task's output and queue it for its log file and its log driver.

Files are opened on first write. Many tasks stay silent for a long time and would otherwise each
hold two descriptors.
"""

import contextlib
import fcntl
import os
from typing import Any, Final

from supervisor.dispatchers import POutputDispatcher

from workers.agent.executors.supervisor.plugin.log_forwarder import Forward
from workers.agent.executors.supervisor.plugin.log_queue import QueuedLog
from workers.agent.executors.supervisor.rotating_log import RotatingLog

_LARGE_PIPE_BYTES: Final = 256 << 10
_MIN_FILE_BYTES: Final = 16 * _LARGE_PIPE_BYTES  # A file exceeds its limit by up to one read.


class TaskOutput(POutputDispatcher):  # type: ignore[misc]
    """The dispatcher for a task's stdout or stderr."""

    _file: RotatingLog | None = None
    _forward: Forward | None = None
    _backlogs: tuple[QueuedLog, ...] = ()
    _has_output = False

    def _init_normallog(self) -> None:
        config = self.process.config
        settings, self._queue = self.process.settings, self.process.owner.log_queue
        if not (path := getattr(config, f"{self.channel}_logfile")):
            return
        self._file = RotatingLog(
            path, settings.log_bytes, settings.log_backups, config.options.logger.warn, indexed=True
        )
        self._backlogs = (QueuedLog(self._queue, self._file.write),)
        for target in settings.log_targets:
            if target.stream == self.channel:
                self._forward, backlog = self.process.owner.log_forwarder.open(settings, target)
                self._backlogs += (backlog,) if backlog else ()

    def readable(self) -> bool:
        return not self.closed and not any(map(QueuedLog.should_pause, self._backlogs))

    def handle_read_event(self) -> None:
        """Empty the pipe with one read, because supervisord reads only once after an exit."""
        capacity = fcntl.fcntl(self.fd, fcntl.F_GETPIPE_SZ)
        try:
            data = os.read(self.fd, capacity)
        except BlockingIOError:
            return
        self._log(data)
        if not data:
            self.close()
        elif capacity // 2 < len(data) and capacity < _LARGE_PIPE_BYTES:
            self._enlarge_pipe()

    def _enlarge_pipe(self) -> None:
        """Read a busy stream in fewer iterations. The kernel limits a user's total pipe size."""
        settings = self.process.settings
        if any(target.protocol != "file" for target in settings.log_targets):
            return  # Their lines are formatted in the loop, which a larger read would hold up.
        limits = (settings.log_bytes, *(target.max_bytes for target in settings.log_targets))
        if not any(0 < limit < _MIN_FILE_BYTES for limit in limits):
            with contextlib.suppress(OSError):
                fcntl.fcntl(self.fd, fcntl.F_SETPIPE_SZ, _LARGE_PIPE_BYTES)

    def reopenlogs(self) -> None:
        if self._file and self._has_output:
            self._queue.submit(self._file.reopen)

    def removelogs(self) -> None:
        if self._file and self._has_output:
            self._queue.submit(self._file.remove)
            self._queue.submit(self._file.reopen)

    def close_log(self) -> int:
        """Close the log after the queued output, and return the queue's ticket for that."""
        return int(self._queue.submit(self._file.close)) if self._file and self._has_output else 0

    def _log(self, data: Any) -> None:
        super()._log(data)
        if data and self._file:
            self._has_output = True
            self._backlogs[0].put(data)
            if self._forward:
                self._forward(data, self.process.pid)
