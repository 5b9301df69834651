"""Copy task output to the files and receivers of log drivers, which tasks share."""

import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Final

from swarmd.system.files.file_access import User
from workers.agent.executors.supervisor.messages import LogTarget, ProgramSettings, link_user
from workers.agent.executors.supervisor.plugin.log_file import LogFile
from workers.agent.executors.supervisor.plugin.log_queue import QueuedLog
from workers.agent.executors.supervisor.plugin.log_socket import LogSocket, LogStream
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue

_LINGER_SECONDS: Final = 60.0  # for queued output after the last task of a receiver has exited
_EXIT_SECONDS: Final = 1.0

Forward = Callable[[bytes, int], None]
"""Copies a chunk of output from the process with the given PID. Never blocks on a receiver."""

_Key = tuple[str, str, int, User | None]  # A task must not get a file that another user resolved.


class LogForwarder:
    """The log targets in use.

    Each directory has its own queue, so that a hung mount delays no other file.
    `wake` requests a call to `flush` within some seconds.
    """

    def __init__(
        self,
        create_queue: Callable[[], WorkQueue],
        wake: Callable[[float], None],
        warn: Callable[[str], None],
    ) -> None:
        self._create_queue = create_queue
        self.queues: dict[Path, WorkQueue] = {}
        self._wake = wake
        self._warn = warn
        self._files: dict[_Key, LogFile] = {}
        self._sockets: dict[_Key, LogSocket] = {}
        self._users: Counter[_Key] = Counter()
        self._by_task: dict[str, list[tuple[_Key, LogStream | None]]] = {}
        self._unused_until: dict[_Key, float] = {}

    def open(
        self, settings: ProgramSettings, target: LogTarget
    ) -> tuple[Forward, QueuedLog | None]:
        """Return the function that writes one stream of a task, and the backlog of its file."""
        user = link_user(settings) if target.protocol == "file" else None
        key = target.protocol, target.address, target.port, user
        self._users[key] += 1
        uses = self._by_task.setdefault(settings.id, [])
        if target.protocol == "file":
            file = self._files.setdefault(
                key, LogFile(target.address, user, self._warn, target.mode)
            )
            uses.append((key, None))
            backlog = QueuedLog(
                self._queue(target.address),
                lambda data, _: file.write(data, target.max_bytes, target.backups),
            )
            return lambda data, _: backlog.put(data), backlog
        self._unused_until.pop(key, None)
        queue = self._sockets.setdefault(key, LogSocket(target, self._warn))
        stream = LogStream(target, settings.group, settings.id, queue)
        uses.append((key, stream))

        def write(data: bytes, pid: int) -> None:
            stream.pid = pid or stream.pid
            stream.write(data)
            self._flush(key)

        return write, None

    def release(self, task_id: str) -> list[tuple[WorkQueue, int]]:
        """Send a task's last unterminated lines, and close the targets that only it used.

        Return the queues' tickets for the task's output.
        """
        tickets = []
        for key, stream in self._by_task.pop(task_id, ()):
            self._users[key] -= 1
            is_unused = not self._users[key]
            if is_unused:
                del self._users[key]
            if stream:
                stream.close()
                if is_unused:
                    self._unused_until[key] = time.monotonic() + _LINGER_SECONDS
                self._flush(key)
            else:  # The next write of another task opens the file again.
                file = self._files.pop(key) if is_unused else self._files[key]
                queue = self._queue(key[1])
                tickets.append((queue, queue.submit(file.close)))
        return tickets

    def flush(self) -> None:
        """Continue sending queued output."""
        for key in list(self._sockets):
            self._flush(key)

    def finish(self) -> None:
        """Give the receivers a moment to take the queued output, as supervisord exits."""
        deadline = time.monotonic() + _EXIT_SECONDS
        for queue in self._sockets.values():
            while (delay := queue.flush()) and time.monotonic() + delay < deadline:
                time.sleep(delay)
            queue.discard()

    def _queue(self, path: str) -> WorkQueue:
        if (directory := Path(path).parent) not in self.queues:
            for unused in self.queues.keys() - {Path(key[1]).parent for key in self._files}:
                if not self.queues[unused].lag:
                    self.queues.pop(unused).close(0.0)
            self.queues[directory] = self._create_queue()
            self.queues[directory].open()
        return self.queues[directory]

    def _flush(self, key: _Key) -> None:
        if key not in self._sockets:
            return
        delay = self._sockets[key].flush()
        deadline = self._unused_until.get(key)
        if deadline is not None and (delay is None or time.monotonic() > deadline):
            del self._unused_until[key]
            self._sockets.pop(key).discard()
        elif delay is not None:
            self._wake(delay)
