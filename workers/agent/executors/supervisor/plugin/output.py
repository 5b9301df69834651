"""Write task output to files that Supervisor's logger rotates.

Files are opened on first write. Many tasks stay silent for a long time and would otherwise each
hold two descriptors.
"""

import contextlib
import os
import time
from typing import Any

from supervisor.dispatchers import POutputDispatcher
from supervisor.loggers import Handler, RotatingFileHandler

from workers.agent.executors.supervisor import line_times
from workers.agent.executors.supervisor.plugin.log_forwarder import Write


class TaskOutput(POutputDispatcher):  # type: ignore[misc]
    """The dispatcher for a task's stdout or stderr."""

    _forward: Write | None = None

    def _init_normallog(self) -> None:
        config = self.process.config
        path = getattr(config, f"{self.channel}_logfile")
        if path:
            settings = config.settings
            self.normallog = config.options.getLogger()
            self.normallog.addHandler(LazyFile(path, settings.log_bytes, settings.log_backups))
            for target in settings.log_targets:
                if target.stream == self.channel:
                    self._forward = config.owner.log_forwarder.open(settings, target)

    def close_log(self) -> None:
        """Close the log and its index. Supervisor would leave that to the garbage collector."""
        if self.normallog:
            with contextlib.suppress(OSError):  # the disk is full
                self.normallog.close()

    def _log(self, data: bytes) -> None:
        super()._log(data)
        if self._forward and data:
            self._forward(data, self.process.pid)


class LazyFile(Handler):  # type: ignore[misc]
    """A rotating log file that is created on first write."""

    def __init__(self, path: str, max_bytes: int, backups: int) -> None:
        super().__init__()
        self._path, self._max_bytes, self._backups = path, max_bytes, backups
        self._file: TimedFile | None = None

    def emit(self, record: Any) -> None:
        if self._file is None:
            try:
                self._file = TimedFile(self._path, "ab", self._max_bytes, self._backups)
            except OSError:
                self.handleError()  # If the disk is full, drop the output but keep the task.
                return
            self._file.setFormat(self.fmt)
        self._file.emit(record)

    def flush(self) -> None:
        if self._file:
            self._file.flush()

    def close(self) -> None:
        if self._file:
            self._file.close()

    def reopen(self) -> None:
        if self._file:
            self._file.reopen()

    def remove(self) -> None:
        if self._file:
            self._file.remove()


class TimedFile(RotatingFileHandler):  # type: ignore[misc]
    """A rotating log file with a timestamp index."""

    backupCount: int  # noqa: N815 - supervisor's name

    def __init__(self, path: str, *arguments: Any) -> None:
        super().__init__(path, *arguments)
        self._index = line_times.IndexWriter(path)

    def emit(self, record: Any) -> None:
        self._index.record(self.stream.tell(), time.time())
        super().emit(record)

    def removeAndRename(self, sfn: str, dfn: str) -> None:  # noqa: N802 - supervisor's name
        super().removeAndRename(sfn, dfn)
        line_times.move(sfn, dfn)

    def doRollover(self) -> None:  # noqa: N802 - supervisor's name
        if not 0 < self.maxBytes <= self.stream.tell():
            return
        configured = self.backupCount
        # The base class checks every possible backup file, and a spec can set a huge count.
        self.backupCount = min(configured, self._count_backups() + 1)
        super().doRollover()
        self.backupCount = configured
        self._index.restart()

    def _count_backups(self) -> int:
        count = 0
        while os.path.exists(f"{self.baseFilename}.{count + 1}"):  # noqa: PTH110 - as in line_times
            count += 1
        return count

    def remove(self) -> None:
        super().remove()
        self._index.restart()

    def close(self) -> None:
        self._index.close()
        super().close()
