"""Read a task's output and queue it for its log file and its log driver.

Files are opened on first write. Many tasks stay silent for a long time and would otherwise each
hold two descriptors.

A busy stream gets a large pipe and is read at short intervals, instead of after each of its writes.
Unless a log driver needs them, its bytes stay in the kernel. They pass through a second pipe,
because a splice to a stalled disk would lock the program's own.
"""

import contextlib
import fcntl
import os
import time
from functools import partial
from typing import Any, Final

from supervisor.dispatchers import POutputDispatcher

from swarmd.system import libc
from workers.agent.executors.supervisor.plugin.log_forwarder import Forward
from workers.agent.executors.supervisor.plugin.log_queue import QueuedLog
from workers.agent.executors.supervisor.rotating_log import RotatingLog

_BUSY_BYTES: Final = 32 << 10  # in one read
_LARGE_PIPE_BYTES: Final = 1 << 20
_PAUSE_SECONDS: Final = 0.001
_QUIET_SECONDS: Final = 1.0


class TaskOutput(POutputDispatcher):  # type: ignore[misc]
    """The dispatcher for a task's stdout or stderr."""

    _file: RotatingLog | None = None
    _forward: Forward | None = None
    _backlogs: tuple[QueuedLog, ...] = ()
    _has_output = False
    _usual_capacity = 0  # Set while the pipe is enlarged.
    _resume_at = 0.0
    _busy_at = 0.0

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

    @property
    def is_busy(self) -> bool:
        return bool(self._usual_capacity)

    def readable(self) -> bool:
        if self.closed or (self.is_busy and self._is_filling()):
            return False
        return not any(map(QueuedLog.should_pause, self._backlogs))

    def handle_read_event(self) -> None:
        """Empty the pipe with one read, because supervisord reads only once after an exit."""
        capacity = fcntl.fcntl(self.fd, fcntl.F_GETPIPE_SZ)
        try:
            size = self._read(capacity)
        except BlockingIOError:
            return
        now = time.monotonic()
        self._resume_at = now + _PAUSE_SECONDS if size < capacity // 2 else now
        if not size:
            self.close()
        elif size >= _BUSY_BYTES:
            self._busy_at = now
            self._enlarge_pipe(capacity)

    def _read(self, capacity: int) -> int:
        if self.is_busy and self._file and not self._forward:
            with contextlib.suppress(OSError):  # The pipe is empty, or the user has too many.
                return self._splice(self._file, capacity)
        data = os.read(self.fd, capacity)
        self._log(data)
        return len(data)

    def _splice(self, file: RotatingLog, capacity: int) -> int:
        reader, writer = os.pipe()
        with contextlib.ExitStack() as undo:
            undo.callback(os.close, reader)
            try:
                fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, capacity)
                size = libc.splice(self.fd, writer, capacity)
            finally:
                os.close(writer)  # Later, this could wait for the disk too.
            if self._backlogs[0].submit(partial(file.drain, reader, size), capacity):
                undo.pop_all()
        return size

    def _enlarge_pipe(self, capacity: int) -> None:
        if any(target.protocol != "file" for target in self.process.settings.log_targets):
            return  # Their lines are formatted in the loop, which a larger read would hold up.
        if capacity < _LARGE_PIPE_BYTES:
            with contextlib.suppress(OSError):
                fcntl.fcntl(self.fd, fcntl.F_SETPIPE_SZ, _LARGE_PIPE_BYTES)
                self._usual_capacity = capacity

    def _is_filling(self) -> bool:
        """Return whether to let a large pipe fill. Shrink it once its stream is quiet."""
        now = time.monotonic()
        if now < self._resume_at:
            self.process.owner.wake_within(self._resume_at - now)
            return True
        if now > self._busy_at + _QUIET_SECONDS:  # The kernel limits a user's total pipe size.
            with contextlib.suppress(OSError):
                fcntl.fcntl(self.fd, fcntl.F_SETPIPE_SZ, self._usual_capacity)
                self._usual_capacity = 0
        return False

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
