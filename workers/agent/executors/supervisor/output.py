"""Read a program's output from its rotated log files, with timestamps from `line_times`."""

import asyncio
import os
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, Final

from swarmd import api
from swarmd.api import times
from swarmd.clock import Clock
from workers.agent.executors.supervisor.line_times import IndexReader

_POLL_SECONDS: Final = 0.25
_READ_BYTES: Final = 64 << 10
_MAX_LINE_BYTES: Final = 16 << 10  # Longer lines are split, as in Docker.
_FILE_NAMES: Final = {
    api.LogStream.LOG_STREAM_STDOUT: "stdout.log",
    api.LogStream.LOG_STREAM_STDERR: "stderr.log",
}


@dataclass(frozen=True, slots=True)
class Line:
    """A line of output, including its newline."""

    stream: api.LogStream.ValueType
    time: float
    data: bytes


async def read(
    directory: Path,
    options: api.LogSubscriptionOptions,
    clock: Clock,
    has_exited: Callable[[], Awaitable[bool]],
) -> AsyncIterator[Line]:
    """Yield the lines of the selected streams in time order.

    With `follow`, continue until the program exits, and hold back an unterminated line until then.
    """
    streams = [s for s in _FILE_NAMES if not options.streams or s in options.streams]
    since = times.seconds(options.since)
    readers = [_Reader(directory / _FILE_NAMES[stream], stream, since) for stream in streams]
    try:
        # Check before reading, so that output written just before the exit is not missed.
        is_final = not options.follow or await has_exited()
        async for line in _tail(_read_available(readers, flush=is_final), options.tail):
            yield line
        while not is_final:
            await clock.sleep(_POLL_SECONDS)
            is_final = await has_exited()
            async for line in _read_available(readers, flush=is_final):
                yield line
    finally:
        for reader in readers:
            reader.close()


async def _read_available(readers: list["_Reader"], *, flush: bool) -> AsyncIterator[Line]:
    """Yield the lines written so far. With `flush`, include unterminated final lines."""
    while lines := await asyncio.to_thread(_merge_next, readers):
        for line in lines:
            yield line
    if flush:
        for reader in readers:
            for line in reader.flush():
                yield line


async def _tail(lines: AsyncIterator[Line], tail: int) -> AsyncIterator[Line]:
    """Apply `tail`: 0 selects all lines, n skips the first n, and -n selects the last n - 1."""
    last_lines: deque[Line] = deque(maxlen=-tail - 1 if tail < 0 else None)
    count = 0
    async for line in lines:
        count += 1
        if tail < 0:
            last_lines.append(line)
        elif count > tail:
            yield line
    for line in last_lines:
        yield line


def _merge_next(readers: list["_Reader"]) -> list[Line]:
    """Return the next lines of all streams in time order, or an empty list if there are none."""
    ready = [reader for reader in readers if reader.fill()]
    if not ready:
        return []
    # Later lines must wait, because another stream may have earlier ones that are still unread.
    end = min(reader.lines[-1].time for reader in ready)
    lines: list[Line] = []
    for reader in ready:
        while reader.lines and (reader.lines[0].time <= end or len(ready) == 1):
            lines.append(reader.lines.popleft())
    return sorted(lines, key=lambda line: line.time)


@dataclass(slots=True)
class _Reader:
    """A reader for one stream across its rotated files."""

    path: Path
    stream: api.LogStream.ValueType
    since: float
    lines: deque[Line] = field(default_factory=deque, init=False)
    _file: BinaryIO | None = field(default=None, init=False)
    _times: IndexReader | None = field(default=None, init=False)
    _offset: int = field(default=0, init=False)  # The read position in the current file.
    _partial: bytes = field(default=b"", init=False)

    def fill(self) -> bool:
        """Read until a complete line is buffered. Return False if none is available yet."""
        while not self.lines:
            chunk = self._file.read(_READ_BYTES) if self._file else b""
            if chunk:
                self._split(chunk)
            elif not self._next_file():
                return False
        return True

    def flush(self) -> list[Line]:
        """Return the remaining lines, including any text after the last newline."""
        partial, self._partial = self._partial, b""
        self._add_line(partial, self._offset - len(partial))
        lines, self.lines = list(self.lines), deque()
        return lines

    def close(self) -> None:
        if self._file:
            self._file.close()
        if self._times:
            self._times.close()

    def _split(self, chunk: bytes) -> None:
        if self._times:
            self._times.refresh()
        start = self._offset - len(self._partial)
        self._offset += len(chunk)
        *complete, self._partial = (self._partial + chunk).split(b"\n")
        for text in complete:
            self._add_line(text + b"\n", start)
            start += len(text) + 1
        if len(self._partial) >= _MAX_LINE_BYTES:
            partial, self._partial = self._partial, b""
            self._add_line(partial, start)

    def _add_line(self, text: bytes, offset: int) -> None:
        """Buffer a line unless it is older than `since`, splitting it if it is too long."""
        if not text:
            return
        time = self._time(max(0, offset))
        if time >= self.since:
            for start in range(0, len(text), _MAX_LINE_BYTES):
                self.lines.append(Line(self.stream, time, text[start : start + _MAX_LINE_BYTES]))

    def _time(self, offset: int) -> float:
        """Return the time of the data at `offset`, or the file's mtime if it has no index."""
        if self._times and (time := self._times.time_at(offset)):
            return time
        return os.fstat(self._file.fileno()).st_mtime if self._file else 0.0

    def _next_file(self) -> bool:
        """Switch to the next newer file. Return False if there is none yet."""
        files = _list_files(self.path, self.since)
        if self._file:
            current = os.fstat(self._file.fileno()).st_ino
            inodes = [inode for inode, _ in files]
            if current in inodes:
                files = files[inodes.index(current) + 1 :]
        if not files:
            return False
        try:
            next_file = files[0][1].open("rb")
        except FileNotFoundError:
            return False  # The file was just rotated; retry on the next poll.
        self.close()
        self._file, self._times, self._offset = next_file, IndexReader(files[0][1]), 0
        return True


def _list_files(path: Path, since: float) -> list[tuple[int, Path]]:
    """Return the inode and path of each log file modified since `since`, oldest first."""
    files: list[tuple[int, Path]] = []
    number = 0
    while True:
        file = path.with_name(f"{path.name}.{number}") if number else path
        try:
            info = file.stat()
        except FileNotFoundError:
            if number:
                return files[::-1]
        else:
            if info.st_mtime >= since:
                files.append((info.st_ino, file))
        number += 1
