"""Read a task's output from its rotated log files, with timestamps from `line_times`."""

import asyncio
import os
import sys
import threading
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO, Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.rules.runtime import task_logs
from workers.agent.executors.supervisor import log_files
from workers.agent.executors.supervisor.line_times import IndexReader
from workers.agent.executors.supervisor.log_files import Span

_POLL_SECONDS: Final = 0.25
_MAX_LINE_BYTES: Final = 16 << 10  # Longer lines are split, as in Docker.
_MAX_CHUNK_LINES: Final = 256  # Even an empty line takes about 100 bytes of memory.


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
    has_exited: Callable[[], Awaitable[bool]] | None = None,
) -> AsyncGenerator[Line, None]:
    """Yield the lines of the selected streams in time order.

    A `tail` of 0 selects all lines, n skips the first n, and -n selects the last n - 1. With
    `follow`, continue until the program exits, and hold back an unterminated line until then.
    """
    reader = _TaskReader(directory, options)
    try:
        while True:
            # Check before reading, so that output written just before the exit is not missed.
            is_final = not (options.follow and has_exited) or await has_exited()
            has_more = True
            while has_more:
                lines, has_more = await asyncio.to_thread(reader.next_lines, is_final=is_final)
                for line in lines:
                    yield line
            if is_final:
                return
            await clock.sleep(_POLL_SECONDS)
    finally:
        reader.close()


def count_lines(directory: Path, options: api.LogSubscriptionOptions, limit: int) -> int:
    """Return the number of lines in the selected streams and time range, up to `limit`. Blocks."""
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError:
        return 0
    try:
        counts = (
            log_files.last_lines(descriptor, _select(descriptor, log, options)[1], limit)[1]
            for log in _selected_logs(options)
        )
        return min(limit, sum(counts))
    finally:
        os.close(descriptor)


def _selected_logs(options: api.LogSubscriptionOptions) -> list[str]:
    streams = log_files.STREAMS.items()
    return [log for log, stream in streams if not options.streams or stream in options.streams]


def _select(
    directory: int, log: str, options: api.LogSubscriptionOptions
) -> tuple[list[Span], list[Span]]:
    """Return all spans of a log, and those in the requested time range."""
    spans = log_files.list_spans(directory, log)
    return spans, log_files.between(directory, spans, *task_logs.time_range(options))


class _TaskReader:
    """A blocking reader that merges the logs in a task's directory."""

    def __init__(self, path: Path, options: api.LogSubscriptionOptions) -> None:
        self._path = path
        self._options = options
        self._directory: int | None = None
        self._readers: list[_LogReader] = []
        self._tail = options.tail
        self._to_skip = max(0, options.tail)
        self._is_closed = False
        self._lock = threading.Lock()  # A cancelled call keeps running in its thread.

    def next_lines(self, *, is_final: bool) -> tuple[list[Line], bool]:
        """Return the next lines, and whether more are available now.

        With `is_final`, unterminated lines at the end of the logs are included.
        """
        try:
            with self._lock:
                if self._is_closed or (self._directory is None and not self._open()):
                    return [], False
                lines = self._skip(self._merge(is_final=is_final))
                return lines, any(reader.fill(is_final=is_final) for reader in self._readers)
        finally:
            if self._is_closed:
                self.close()

    def close(self) -> None:
        """Close the files, or leave that to a call that is still running."""
        self._is_closed = True
        if not self._lock.acquire(blocking=False):
            return
        for reader in self._readers:
            reader.close()
        if self._directory is not None:
            os.close(self._directory)
            self._directory = None
        self._lock.release()

    def _open(self) -> bool:
        try:
            self._directory = directory = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY)
        except FileNotFoundError:
            self._tail = 0  # The tail is empty, and everything that follows is new.
            return False
        limit, total = -self._tail - 1, 0
        for log in _selected_logs(self._options):
            files, spans = _select(directory, log, self._options)
            if self._tail < 0:
                spans, count = log_files.last_lines(directory, spans, limit) if limit else ([], 0)
                total += count
            if self._options.follow and files:
                newest = files[-1]
                is_selected = spans and spans[-1].inode == newest.inode
                start = spans.pop().start if is_selected else newest.end
                spans.append(replace(newest, start=start, end=sys.maxsize))
            self._readers.append(_LogReader(directory, log, spans, self._options))
        if self._tail < 0:
            self._to_skip = max(0, total - limit)
        return True

    def _merge(self, *, is_final: bool) -> list[Line]:
        ready = [reader for reader in self._readers if reader.fill(is_final=is_final)]
        if not ready:
            return []
        # Later lines must wait, because another stream may have earlier ones that are still unread.
        end = min(max(line.time for line in reader.lines) for reader in ready)
        lines: list[Line] = []
        for reader in ready:
            while reader.lines and reader.lines[0].time <= end:
                lines.append(reader.lines.popleft())
        return sorted(lines, key=lambda line: line.time) if len(ready) > 1 else lines

    def _skip(self, lines: list[Line]) -> list[Line]:
        skipped = 0
        while self._to_skip and skipped < len(lines):
            data = lines[skipped].data
            self._to_skip -= data.endswith(b"\n") or len(data) < _MAX_LINE_BYTES
            skipped += 1
        return lines[skipped:]


class _LogReader:
    """A reader for the spans of one log and, with `follow`, for the files that come after them."""

    def __init__(
        self, directory: int, log: str, spans: list[Span], options: api.LogSubscriptionOptions
    ) -> None:
        self.lines: deque[Line] = deque()
        self._directory = directory
        self._log = log
        self._stream = log_files.STREAMS[log]
        self._spans = deque(spans)
        self._follow = options.follow
        self._since, self._until = task_logs.time_range(options)
        self._file: BinaryIO | None = None
        self._times: IndexReader | None = None
        self._offset = self._end = 0  # in the current file
        self._partial = b""

    def fill(self, *, is_final: bool) -> bool:
        """Read until a line is buffered. Return False if none is available yet."""
        while not self.lines:
            # Look for a newer file first: once one exists, the current file is complete.
            if self._follow and not self._spans:
                self._spans += self._newer_spans()
            if chunk := self._read():
                self._split(chunk)
            elif self._spans:
                self._open(self._spans.popleft())
            elif is_final and self._partial:
                self._flush()
            else:
                return False
        return True

    def close(self) -> None:
        if self._file is not None and self._times is not None:
            self._file.close()
            self._times.close()
        self._file = self._times = None

    def _read(self) -> bytes:
        if self._file is None:
            return b""
        size = min(log_files.READ_BYTES, self._end - self._offset)
        chunk = os.pread(self._file.fileno(), size, self._offset)
        *lines, rest = chunk.split(b"\n", _MAX_CHUNK_LINES)
        return chunk.removesuffix(rest) if len(lines) == _MAX_CHUNK_LINES else chunk

    def _open(self, span: Span) -> None:
        if files := log_files.open_span(self._directory, span):
            self.close()
            self._file, self._times = files
            self._offset, self._end = span.start, span.end
            self._times.seek(span.start)

    def _newer_spans(self) -> list[Span]:
        try:
            newest = os.stat(self._log, dir_fd=self._directory)
        except FileNotFoundError:
            return []
        current = os.fstat(self._file.fileno()) if self._file else None
        if current and current.st_ino == newest.st_ino and current.st_size >= self._offset:
            return []
        spans = log_files.list_spans(self._directory, self._log)
        # The inode stays the same if a log without backups is truncated.
        if current and current.st_ino != newest.st_ino:
            inodes = [span.inode for span in spans]
            if current.st_ino in inodes:
                spans = spans[inodes.index(current.st_ino) + 1 :]
            else:
                spans = [span for span in spans if span.modified >= current.st_mtime]
        return [replace(span, end=sys.maxsize) for span in spans]

    def _split(self, chunk: bytes) -> None:
        if self._times is not None:
            self._times.refresh()
        start = self._offset - len(self._partial)
        self._offset += len(chunk)
        *complete, self._partial = (self._partial + chunk).split(b"\n")
        for text in complete:
            self._add_line(text + b"\n", start)
            start += len(text) + 1
        if whole := len(self._partial) // _MAX_LINE_BYTES * _MAX_LINE_BYTES:
            self._add_line(self._partial[:whole], start)
            self._partial = self._partial[whole:]

    def _flush(self) -> None:
        partial, self._partial = self._partial, b""
        self._add_line(partial, self._offset - len(partial))

    def _add_line(self, text: bytes, offset: int) -> None:
        """Buffer a line if it is in the time range, splitting it if it is too long."""
        time = self._time(max(0, offset))
        if self._since <= time <= self._until:
            for start in range(0, len(text), _MAX_LINE_BYTES):
                self.lines.append(Line(self._stream, time, text[start : start + _MAX_LINE_BYTES]))

    def _time(self, offset: int) -> float:
        """Return the time of the data at `offset`, or the file's mtime if it has no index."""
        assert self._file is not None
        assert self._times is not None
        return self._times.time_at(offset) or os.fstat(self._file.fileno()).st_mtime
