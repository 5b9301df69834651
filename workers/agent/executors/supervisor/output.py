"""Read a task's output from its rotated log files, with timestamps from `line_times`."""

import asyncio
import contextlib
import os
import sys
import threading
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import replace
from itertools import pairwise
from operator import attrgetter
from pathlib import Path
from typing import BinaryIO, Final

from swarmd import api
from swarmd.api import times
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.rules.runtime import log_blocks, task_logs
from swarmd.rules.runtime.log_blocks import MAX_LINE_BYTES, Origin, Passage
from swarmd.system.files.path_events import DirectoryWrites
from workers.agent.executors.supervisor import log_files
from workers.agent.executors.supervisor.line_times import IndexReader
from workers.agent.executors.supervisor.log_files import Span

_POLL_SECONDS: Final = 0.25  # for the exit, and for writes that the kernel does not report
_GAP: Final = b"swarmd: lines may be missing here: the log was rotated before they were read\n"
_WRITES: Final = DirectoryWrites()
_NANOS: Final = attrgetter("nanos")


async def read(
    directory: Path,
    origin: Origin,
    options: api.LogSubscriptionOptions,
    clock: Clock,
    has_exited: Callable[[], Awaitable[bool]] | None = None,
) -> AsyncGenerator[api.LogMessage, None]:
    """Yield blocks with the lines of the selected streams in time order.

    A `tail` of 0 selects all lines, n skips the first n, and -n selects the last n - 1. With
    `follow`, continue until the program exits, and hold back an unterminated line until then.
    """
    written = asyncio.Event()
    with contextlib.ExitStack() as stack:
        reader = stack.enter_context(contextlib.closing(_TaskReader(directory, origin, options)))
        if options.follow:
            with contextlib.suppress(OSError):
                stack.enter_context(_WRITES.watch(directory, written.set))
        while True:
            written.clear()
            # Check before reading, so that output written just before the exit is not missed.
            is_final = not (options.follow and has_exited) or await has_exited()
            has_more = True
            while has_more:
                passages, has_more = await asyncio.to_thread(reader.read, is_final=is_final)
                if passages:
                    yield log_blocks.pack(passages)
            if is_final:
                return
            await wait_event(written, clock, _POLL_SECONDS)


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

    def __init__(self, path: Path, origin: Origin, options: api.LogSubscriptionOptions) -> None:
        self._path = path
        self._origin = origin
        self._options = options
        self._directory: int | None = None
        self._readers: list[_LogReader] = []
        self._tail = options.tail
        self._to_skip = max(0, options.tail)
        self._is_closed = False
        self._lock = threading.Lock()  # A cancelled call keeps running in its thread.

    def read(self, *, is_final: bool) -> tuple[list[Passage], bool]:
        """Return the next lines, and whether more are available now.

        With `is_final`, unterminated lines at the end of the logs are included.
        """
        try:
            with self._lock:
                if self._is_closed or (self._directory is None and not self._open()):
                    return [], False
                passages = self._skip(self._merge(is_final=is_final))
                return passages, any(reader.fill(is_final=is_final) for reader in self._readers)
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
            self._readers.append(_LogReader(directory, log, spans, self._origin, self._options))
        if self._tail < 0:
            self._to_skip = max(0, total - limit)
        return True

    def _merge(self, *, is_final: bool) -> list[Passage]:
        ready = [reader.passages for reader in self._readers if reader.fill(is_final=is_final)]
        # Later lines must wait, because another stream may have earlier ones that are still unread.
        end = min((max(map(_NANOS, passages)) for passages in ready), default=0)
        due: list[Passage] = []
        for passages in ready:
            while passages and passages[0].nanos <= end:
                due.append(passages.popleft())
        return sorted(due, key=_NANOS) if len(ready) > 1 else due

    def _skip(self, passages: list[Passage]) -> list[Passage]:
        for number, passage in enumerate(passages):
            if not self._to_skip:
                return passages[number:]
            *skipped, rest = passage.data.split(b"\n", self._to_skip)
            self._to_skip -= len(skipped)
            if rest and not self._to_skip:
                return [passage._replace(data=rest), *passages[number + 1 :]]
            if len(rest) % MAX_LINE_BYTES:  # It is the last line, not a fragment.
                self._to_skip -= 1
        return []


class _LogReader:
    """A reader for the spans of one log and, with `follow`, for the files that come after them."""

    def __init__(
        self,
        directory: int,
        log: str,
        spans: list[Span],
        origin: Origin,
        options: api.LogSubscriptionOptions,
    ) -> None:
        self.passages: deque[Passage] = deque()
        self._origin = origin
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
        self._last: Passage | None = None
        self._may_have_gap = False  # after the current file

    def fill(self, *, is_final: bool) -> bool:
        """Read until a line is buffered. Return False if none is available yet."""
        while not self.passages:
            # Look for a newer file first: once one exists, the current file is complete.
            if self._follow and not self._spans:
                self._spans += self._newer_spans()
            if chunk := self._read():
                self._split(chunk)
            elif self._may_have_gap:
                self._may_have_gap = False
                self._report_gap()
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
        return os.pread(self._file.fileno(), size, self._offset)

    def _open(self, span: Span) -> None:
        if files := log_files.open_span(self._directory, span):
            self.close()
            self._file, self._times = files
            self._offset, self._end = span.start, span.end
        else:
            self._report_gap()

    def _report_gap(self) -> None:
        """Add a line of swarmd's own, because the subscriber cannot see the node's log."""
        if self._last and self._last.data != _GAP:
            self._partial = b""
            self._last = self._last._replace(data=_GAP)
            self.passages.append(self._last)

    def _newer_spans(self) -> list[Span]:
        try:
            newest = os.stat(self._log, dir_fd=self._directory)
        except FileNotFoundError:
            return []
        current = os.fstat(self._file.fileno()) if self._file else None
        if current and current.st_ino == newest.st_ino and current.st_size >= self._offset:
            return []
        spans = log_files.list_spans(self._directory, self._log)
        inodes = [span.inode for span in spans]
        if current and current.st_ino in inodes:
            is_truncated = current.st_ino == newest.st_ino
            position = inodes.index(current.st_ino)
            spans = spans[position if is_truncated else position + 1 :]
        elif current:
            spans = [span for span in spans if span.modified >= current.st_mtime]
            self._may_have_gap = len(spans) > 1
        return [replace(span, end=sys.maxsize) for span in spans]

    def _split(self, chunk: bytes) -> None:
        """Buffer the complete lines, and the complete fragments of a long one."""
        data, start = self._partial + chunk, self._offset - len(self._partial)
        self._offset += len(chunk)
        end = data.rfind(b"\n") + 1
        cut = len(data) - (len(data) - end) % MAX_LINE_BYTES
        self._partial = data[cut:]
        self._add(data[:end], start)
        self._add(data[end:cut], start + end)

    def _flush(self) -> None:
        partial, self._partial = self._partial, b""
        self._add(partial, self._offset - len(partial))

    def _add(self, data: bytes, offset: int) -> None:
        """Buffer the lines in the time range. Each has the time of its first byte."""
        if not data:
            return
        entries = self._find_times(offset, offset + len(data))
        ends = [
            data.find(b"\n", following - offset - 1) + 1 or len(data)
            for following, _ in entries[1:]
        ]
        bounds = pairwise([0, *sorted(ends), len(data)])  # An index may be damaged.
        self.passages += [
            Passage(times.to_nanos(time), self._stream, data[start:end], self._origin)
            for (_, time), (start, end) in zip(entries, bounds, strict=True)
            if start < end and self._since <= time <= self._until
        ]
        self._last = self.passages[-1] if self.passages else self._last

    def _find_times(self, start: int, end: int) -> list[tuple[int, float]]:
        """Return the index entries of a range. Data without one has the file's mtime."""
        assert self._file is not None
        assert self._times is not None
        self._times.refresh()
        start = max(0, start)  # A line may have begun in the previous file.
        entries = self._times.entries(start, max(end, start + 1))
        if not entries or entries[0][0] > start:
            entries.insert(0, (start, os.fstat(self._file.fileno()).st_mtime))
        return entries
