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
        self._offset = 0  # of the last entry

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
            self._last, self._offset = now, offset

    def check_log_size(self, size: int) -> None:
        """Empty the index if its log is new or was truncated. Readers may have it open."""
        if not size or size < self._offset:
            self.close()
            with contextlib.suppress(OSError):
                os.truncate(path(self._log), 0)
            self.size, self._last, self._offset = 0, 0.0, 0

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
        """Return the offset and time of an entry."""
        assert self._file is not None
        data = os.pread(self._file.fileno(), _ENTRY.size, number * _ENTRY.size)
        offset, time = _ENTRY.unpack(data.ljust(_ENTRY.size, b"\0"))  # It may have been emptied.
        return offset, time

    def entries(self, start: int, end: int) -> list[tuple[int, float]]:
        """Return the entries that apply to the data between two offsets."""
        if self._file is None:
            return []
        first = max(0, bisect.bisect_right(self, start, key=itemgetter(0)) - 1)
        last = bisect.bisect_left(self, end, lo=first, key=itemgetter(0))
        data = os.pread(self._file.fileno(), (last - first) * _ENTRY.size, first * _ENTRY.size)
        return list(_ENTRY.iter_unpack(data))

    def close(self) -> None:
        if self._file:
            self._file.close()
            self._file = None


def pack(offset: int, time: float) -> bytes:
    """Encode an index entry."""
    return _ENTRY.pack(offset, time)


def path(log: str) -> str:
    """Return the path of a log's index."""
    return f"{log}.times"
