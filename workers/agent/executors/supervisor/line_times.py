"""A timestamp index stored next to each log file, such as `stdout.log.times`.

Each entry holds an offset in the log and the time at which the data from that offset was written.
The log itself contains only the task's output. The index is written inside supervisord, so this
module must use only the standard library.
"""

import bisect
import contextlib
import os
import struct
from operator import itemgetter
from typing import BinaryIO, Final

_ENTRY: Final = struct.Struct("<Qd")
_RESOLUTION_SECONDS: Final = 0.001
_SPARE_BYTES: Final = 64 << 10  # The index may exceed the size of its log by this much.


class IndexWriter:
    """The writer of a log's index. It ignores I/O errors so that they never affect logging."""

    def __init__(self, log: str) -> None:
        self._log = log
        self._file = -1
        self.size = 0
        self._last = 0.0

    def record(self, offset: int, now: float) -> None:
        """Record the time of the data at `offset`."""
        if abs(now - self._last) < _RESOLUTION_SECONDS or self.size > offset + _SPARE_BYTES:
            return
        with contextlib.suppress(OSError):
            if self._file < 0:
                flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
                self._file = os.open(path(self._log), flags, 0o644)
                self.size = os.fstat(self._file).st_size
            self.size += os.write(self._file, pack(offset, now))
            self._last = now

    def restart(self) -> None:
        """Start a new index after the log was rotated or truncated."""
        self.close()
        with contextlib.suppress(OSError):
            os.unlink(path(self._log))  # noqa: PTH108
        self.size, self._last = 0, 0.0

    def close(self) -> None:
        if self._file >= 0:
            descriptor, self._file = self._file, -1
            with contextlib.suppress(OSError):
                os.close(descriptor)


def move(log: str, destination: str) -> None:
    """Move a rotated log's index. If that fails, delete the stale index at the destination."""
    try:
        os.replace(path(log), path(destination))  # noqa: PTH105
    except OSError:
        with contextlib.suppress(OSError):
            os.unlink(path(destination))  # noqa: PTH108


class IndexReader:
    """A reader of the index of a log in the directory with the given descriptor."""

    def __init__(self, log: str, directory: int) -> None:
        self._name = path(log)
        self._directory = directory
        self._file: BinaryIO | None = None
        self._next: tuple[int, float] | None = None
        self._time = 0.0
        self.refresh()

    def refresh(self) -> None:
        """Open the index if it has been created since the last call."""
        if self._file is None:
            with contextlib.suppress(OSError):
                self._file = os.fdopen(
                    os.open(self._name, os.O_RDONLY, dir_fd=self._directory), "rb"
                )

    def __len__(self) -> int:
        return os.fstat(self._file.fileno()).st_size // _ENTRY.size if self._file else 0

    def __getitem__(self, number: int) -> tuple[int, float]:
        """Return the offset and time of an entry, without moving the read position."""
        assert self._file is not None
        offset, time = _ENTRY.unpack(
            os.pread(self._file.fileno(), _ENTRY.size, number * _ENTRY.size)
        )
        return offset, time

    def seek(self, offset: int) -> None:
        """Skip the entries that `time_at` does not need for this and later offsets."""
        if self._file:
            number = bisect.bisect_right(self, offset, key=itemgetter(0))
            self._file.seek(max(0, number - 1) * _ENTRY.size)
            self._next = None

    def time_at(self, offset: int) -> float:
        """Return the time of the data at `offset`, or 0 if unknown. Offsets must not decrease."""
        while (entry := self._peek()) and entry[0] <= offset:
            self._time = entry[1]
            self._next = None
        return self._time

    def close(self) -> None:
        if self._file:
            self._file.close()
            self._file = None

    def _peek(self) -> tuple[int, float] | None:
        if self._next is None and self._file is not None:
            data = self._file.read(_ENTRY.size)
            if len(data) == _ENTRY.size:
                self._next = _ENTRY.unpack(data)
            elif data:
                self._file.seek(-len(data), os.SEEK_CUR)  # Partial entry; read it again later.
        return self._next


def pack(offset: int, time: float) -> bytes:
    """Encode an index entry."""
    return _ENTRY.pack(offset, time)


def path(log: str) -> str:
    """Return the path of a log's index."""
    return f"{log}.times"
