"""Replace the log handlers of supervisord and of its configured programs, such as the node.

Supervisor's own handlers write in the loop and let some errors escape. A stalled disk would stop
all supervision, and a failed rotation would end supervisord and every task.
"""

import contextlib
import os
from collections.abc import Callable
from typing import Any, Final

from supervisor import loggers

from workers.agent.executors.supervisor.plugin.log_queue import QueuedLog
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue
from workers.agent.executors.supervisor.rotating_log import RotatingLog

_KEPT_BYTES: Final = 64 << 10
_RAW_FORMAT: Final = "%(message)s"


class OwnLogs:
    """The log files of everything but tasks, by path. They outlive each run of their program."""

    def __init__(self, logger: Any, queue: WorkQueue) -> None:
        self._logger = logger
        self._queue = queue
        self._files: dict[str, RotatingLog] = {}
        self._original_handle_file = loggers.handle_file
        loggers.handle_file = self._handle_file
        logger.handlers[:] = map(self._replace, logger.handlers)

    def unwritten(self, path: str) -> bytes:
        """Return the latest output that could not be written to a log."""
        return self._files[path].unwritten if path in self._files else b""

    def close(self) -> None:
        loggers.handle_file = self._original_handle_file
        for file in self._files.values():
            self._queue.submit(file.close)

    def _replace(self, handler: Any) -> Any:
        if isinstance(handler, loggers.FileHandler):
            with contextlib.suppress(OSError):  # It may have buffered output for a full disk.
                handler.close()
            limits = getattr(handler, "maxBytes", 0), getattr(handler, "backupCount", 0)
            return self._file_handler(handler.baseFilename, handler.fmt, handler.level, *limits)
        if isinstance(handler, loggers.StreamHandler):
            return _Handler(QueuedLog(self._queue, _write_stdout).put, handler.fmt, handler.level)
        return handler

    def _handle_file(self, logger: Any, filename: str, fmt: str, **rotation: int) -> None:
        if filename == "syslog":
            self._original_handle_file(logger, filename, fmt)
            return
        limits = rotation.get("maxbytes", 0), rotation.get("backups", 0)
        logger.addHandler(self._file_handler(filename, fmt, logger.level, *limits))

    def _file_handler(self, path: str, fmt: str, level: int, max_bytes: int, backups: int) -> Any:
        new = RotatingLog(path, max_bytes, backups, self._logger.warn, keep_bytes=_KEPT_BYTES)
        file = self._files.setdefault(path, new)
        file.max_bytes, file.backups = max_bytes, backups
        handler = _Handler(QueuedLog(self._queue, file.write).put, fmt, level)
        handler.reopen = lambda: self._queue.submit(file.reopen)
        handler.remove = lambda: self._queue.submit(file.remove)
        handler.reopen()
        return handler


class _Handler(loggers.Handler):  # type: ignore[misc]
    """A Supervisor log handler that passes each formatted record to `put`."""

    def __init__(self, put: Callable[[bytes], None], fmt: str, level: int) -> None:
        super().__init__()
        self._put, self.fmt, self.level = put, fmt, level

    def emit(self, record: Any) -> None:
        if self.fmt == _RAW_FORMAT and isinstance(record.msg, bytes):
            self._put(record.msg)
        else:
            self._put((self.fmt % record.asdict()).encode(errors="replace"))

    def close(self) -> None:
        """Do nothing, because the file may be shared."""


def _write_stdout(data: bytes, _now: float) -> None:
    with contextlib.suppress(OSError):
        while data:
            data = data[os.write(1, data) :]
