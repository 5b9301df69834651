"""Read a task's output and queue it for its log file and its log driver.

Files are opened on first write. Many tasks stay silent for a long time and would otherwise each
hold two descriptors.
"""

from typing import Any

from supervisor.dispatchers import POutputDispatcher

from workers.agent.executors.supervisor.plugin.log_forwarder import Forward
from workers.agent.executors.supervisor.plugin.log_queue import QueuedLog
from workers.agent.executors.supervisor.rotating_log import RotatingLog


class TaskOutput(POutputDispatcher):  # type: ignore[misc]
    """The dispatcher for a task's stdout or stderr."""

    _file: RotatingLog | None = None
    _forward: Forward | None = None
    _backlogs: tuple[QueuedLog, ...] = ()
    _has_output = False

    def _init_normallog(self) -> None:
        config = self.process.config
        settings, self._queue = config.settings, config.owner.log_queue
        if not (path := getattr(config, f"{self.channel}_logfile")):
            return
        self._file = RotatingLog(
            path, settings.log_bytes, settings.log_backups, config.options.logger.warn, indexed=True
        )
        self._backlogs = (QueuedLog(self._queue, self._file.write),)
        for target in settings.log_targets:
            if target.stream == self.channel:
                self._forward, backlog = config.owner.log_forwarder.open(settings, target)
                self._backlogs += (backlog,) if backlog else ()

    def readable(self) -> bool:
        return not self.closed and not any(map(QueuedLog.should_pause, self._backlogs))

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
