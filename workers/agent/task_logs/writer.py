"""Write a rotated log from the agent, in the format in which supervisord writes task output."""

import contextlib
from pathlib import Path
from typing import BinaryIO, Self

from workers.agent.executors.supervisor import line_times
from workers.agent.executors.supervisor.rotating_log import rotate


class LogWriter:
    """A log with a timestamp index, created on first write. Methods block and may raise OSError."""

    def __init__(self, path: Path, file_bytes: int, backups: int) -> None:
        self._path = path
        self._file_bytes = file_bytes
        self._backups = backups
        self._files: tuple[BinaryIO, BinaryIO] | None = None
        self._closer = contextlib.ExitStack()
        self._last_time = 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def write(self, data: bytes, time: float) -> None:
        """Append data that was produced at the given time."""
        log, index = self._files or self._open()
        if log.tell() + index.tell() >= self._file_bytes:
            self.close()
            rotate(str(self._path), self._backups)
            log, index = self._open()
        if time != self._last_time:
            index.write(line_times.pack(log.tell(), time))
            self._last_time = time
        log.write(data)

    def close(self) -> None:
        self._files, self._last_time = None, 0.0
        self._closer.close()

    def _open(self) -> tuple[BinaryIO, BinaryIO]:
        log = self._closer.enter_context(self._path.open("ab"))
        index = self._closer.enter_context(Path(line_times.path(str(self._path))).open("ab"))  # noqa: SIM115
        self._files = log, index
        return log, index
