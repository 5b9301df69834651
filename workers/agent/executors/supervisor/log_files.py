"""Locate lines in the rotated files of a log, without reading the files from the start.

Files are opened relative to a directory descriptor and identified by inode, because supervisord
rotates them and the archive renames their directory while they are being read.
"""

import bisect
import math
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from operator import itemgetter
from typing import BinaryIO, Final

from swarmd import api
from workers.agent.executors.supervisor.line_times import IndexReader

STDOUT: Final = "stdout.log"
STDERR: Final = "stderr.log"
STREAMS: Final = {
    STDOUT: api.LogStream.LOG_STREAM_STDOUT,
    STDERR: api.LogStream.LOG_STREAM_STDERR,
}
READ_BYTES: Final = 128 << 10
_HEAD_BYTES: Final = 1024
FILE_NAME: Final = re.compile(
    rf"(?P<log>{'|'.join(map(re.escape, STREAMS))})(?:\.(?P<number>[0-9]+))?(?P<index>\.times)?"
)


@dataclass(frozen=True, slots=True)
class Span:
    """A range of bytes in one file of a log."""

    log: str
    name: str
    inode: int
    head: bytes  # The first bytes, because a new file can get the inode of a deleted one.
    modified: float
    start: int
    end: int


def list_spans(directory: int, log: str) -> list[Span]:
    """Return a span for each file of a log, oldest first."""
    matches = (FILE_NAME.fullmatch(name) for name in os.listdir(directory))
    files = [
        (int(match["number"] or 0), match[0])
        for match in matches
        if match and match["log"] == log and not match["index"]
    ]
    spans: dict[int, Span] = {}  # A file that is being rotated may be seen twice.
    for _, name in sorted(files, reverse=True):
        with suppress(FileNotFoundError), _open(directory, name) as file:
            info, head = os.fstat(file.fileno()), file.read(_HEAD_BYTES)
            spans[info.st_ino] = Span(log, name, info.st_ino, head, info.st_mtime, 0, info.st_size)
    return list(spans.values())


def open_span(directory: int, span: Span) -> tuple[BinaryIO, IndexReader] | None:
    """Open a span's file and its index under their current names. Return None if it is deleted."""
    for name in _possible_names(directory, span):
        try:
            file = _open(directory, name)
        except FileNotFoundError:
            continue
        if os.fstat(file.fileno()).st_ino == span.inode and file.read(len(span.head)) == span.head:
            return file, IndexReader(name, directory)
        file.close()
    return None


def _open(directory: int, name: str) -> BinaryIO:
    return os.fdopen(os.open(name, os.O_RDONLY, dir_fd=directory), "rb", buffering=0)


def _possible_names(directory: int, span: Span) -> Iterator[str]:
    yield span.name
    yield from (
        other.name for other in list_spans(directory, span.log) if other.inode == span.inode
    )


@contextmanager
def _opened(directory: int, span: Span) -> Iterator[tuple[int, IndexReader] | None]:
    files = open_span(directory, span)
    if files is None:
        yield None
        return
    with files[0], closing(files[1]):
        yield files[0].fileno(), files[1]


def first_time(directory: int, span: Span) -> float:
    """Return the time of the first line in a file."""
    with closing(IndexReader(span.name, directory)) as index:
        return index[0][1] if len(index) else span.modified


def between(directory: int, spans: Sequence[Span], since: float, until: float) -> list[Span]:
    """Narrow the spans to the lines that start in an inclusive time range."""
    if not since and until == math.inf:
        return list(spans)
    narrowed = []
    for span in spans:
        with _opened(directory, span) as files:
            if files is None:
                continue
            file, index = files
            if count := len(index):
                first = bisect.bisect_left(index, since, hi=count, key=itemgetter(1))
                last = bisect.bisect_right(index, until, hi=count, key=itemgetter(1))
                start, end = (
                    _line_start(file, index[number][0], span.end) if number < count else span.end
                    for number in (first, last)
                )
            else:
                start, end = 0, span.end if since <= span.modified <= until else 0
        if start < end:
            narrowed.append(replace(span, start=start, end=end))
    return narrowed


def _line_start(file: int, offset: int, end: int) -> int:
    """Return the start of the first line at or after `offset`. A very long line is cut instead."""
    if not 0 < offset < end:
        return min(offset, end)
    data = os.pread(file, min(READ_BYTES, end - offset + 1), offset - 1)
    if (newline := data.find(b"\n")) >= 0:
        return offset + newline
    return end if len(data) < READ_BYTES else offset


def last_lines(directory: int, spans: Sequence[Span], limit: int) -> tuple[list[Span], int]:
    """Narrow the spans to their last `limit` lines, and return how many lines that leaves."""
    kept: list[Span] = []
    newlines = 0  # excluding one at the very end, so each of them starts a line
    for span in reversed(spans):
        with _opened(directory, span) as files:
            end = span.end if files else span.start
            if files and end > span.start and not kept:
                end -= 1
            elif end == span.start:
                continue
            while files and end > span.start:
                start = max(span.start, end - READ_BYTES)
                data = os.pread(files[0], end - start, start)
                count = data.count(b"\n")
                if newlines + count >= limit:
                    start += len(data.rsplit(b"\n", limit - newlines)[0]) + 1
                    return [replace(span, start=start), *reversed(kept)], limit
                newlines, end = newlines + count, start
        kept.append(span)
    return kept[::-1], newlines + 1 if kept else 0
