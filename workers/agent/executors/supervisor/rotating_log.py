"""Write a log file that is rotated by size, and that resumes after any I/O error.

supervisord imports this module, so it must use only the standard library.
"""

import contextlib
import fcntl
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from swarmd.system import libc
from swarmd.system.files import external_rotation
from workers.agent.executors.supervisor import line_times

_APPEND: Final = os.O_WRONLY | os.O_APPEND | os.O_CREAT
_FILE_MODE: Final = 0o666
_DIRECTORY_MODE: Final = 0o700


def rotate(path: str, backups: int) -> None:
    """Rename a log and its index to PATH.1, after its existing backups. May raise OSError."""
    count = 0  # A spec can set a huge number of backups, so visit only those that exist.
    while count + 1 < backups and Path(f"{path}.{count + 1}").exists():
        count += 1
    # Renaming over a file would make ext4 write the renamed one to disk first.
    Path(f"{path}.{count + 1}").unlink(missing_ok=True)
    Path(line_times.path(f"{path}.{count + 1}")).unlink(missing_ok=True)
    for number in range(count, -1, -1):
        source, destination = f"{path}.{number}" if number else path, f"{path}.{number + 1}"
        with contextlib.suppress(FileNotFoundError):
            Path(source).replace(destination)
            line_times.move(source, destination)


def split(data: bytes, used: int, max_bytes: int, backups: int) -> list[bytes]:
    """Divide data between a file that has `used` bytes and new ones, if possible at line ends.

    The first part is for the current file. Parts that later ones would push out are omitted.
    """
    if not (data and max_bytes) or used + len(data) <= max_bytes:
        return [data]
    parts, room = [], max(0, max_bytes - used)
    start = max(0, len(data) - max_bytes * (backups + 2))
    while len(data) - start > room:
        end = data.rfind(b"\n", start, start + room) + 1
        if not end:  # A line is split only if it does not fit into an empty file.
            end = start + room if room == max_bytes else start
        parts.append(data[start:end])
        start, room = end, max_bytes
    parts.append(data[start:])
    return parts if len(parts) <= backups + 1 else [b"", *parts[-backups - 1 :]]


class RotatingLog:
    """A log that is created on first write. Its methods block, and never raise OSError.

    Output that cannot be written is dropped, except for the last `keep_bytes`, which precede the
    next write. `warn` is called once for each series of failures. Another program may delete or
    truncate the log, and may also rotate it unless it is `indexed`.
    """

    def __init__(
        self,
        path: str,
        max_bytes: int,
        backups: int,
        warn: Callable[[str], None],
        *,
        indexed: bool = False,
        keep_bytes: int = 0,
    ) -> None:
        self._path = path
        self.max_bytes = max_bytes
        self.backups = backups
        self._warn = warn
        self._index = line_times.IndexWriter(path) if indexed else None
        self._keep_bytes = keep_bytes
        self._file = -1
        self._has_failed = False
        self.unwritten = b""

    def write(self, data: bytes, now: float) -> None:
        """Append data that was produced at the given time."""
        parts = [self.unwritten + data]
        try:
            parts = split(parts[0], self._used_bytes(), self.max_bytes, self.backups)
            self._append(parts, now)
            while parts:
                self._rotate()
                self._append(parts, now)
        except OSError as error:
            self.close()
            if not self._has_failed:
                self._warn(f"dropping output: cannot write to {self._path}: {error.strerror}")
            self._has_failed = True
        else:
            self._has_failed = False
        data = b"".join(parts)
        self.unwritten = data[max(0, len(data) - self._keep_bytes) :]

    def drain(self, pipe: int, count: int, now: float) -> None:
        """Append the `count` bytes in a pipe, and close it. The log must be indexed."""
        assert self._index is not None
        with open(pipe, "rb", buffering=0) as source:
            with contextlib.suppress(OSError):
                if count and self._used_bytes() + count <= self.max_bytes:
                    self._index.record(os.lseek(self._file, 0, os.SEEK_END), now)
                    count -= self._splice(pipe, count)
            if count:  # It needs a rotation, or has an error to report.
                self.write(source.read(count), now)

    def reopen(self) -> None:
        """Create the file, or continue in a new one if it was moved."""
        self.close()
        self.write(b"", 0.0)

    def remove(self) -> None:
        """Delete the current file."""
        with contextlib.suppress(OSError):
            Path(self._path).unlink()
        self.close()

    def close(self) -> None:
        """Close the file. The next write opens it again."""
        descriptor, self._file = self._file, -1
        if self._index:
            self._index.close()
        if descriptor >= 0:
            with contextlib.suppress(OSError):
                os.close(descriptor)

    def _close_if_gone(self) -> None:
        if self._index:
            if not os.fstat(self._file).st_nlink:
                self.close()
        elif external_rotation.is_moved(self._file, self._path):
            external_rotation.wait_for_replacement(self._file, self._path)
            self.close()

    def _prepare(self) -> int:
        """Open the file, and return its size."""
        if self._file >= 0:
            self._close_if_gone()
        if self._file < 0:
            self._open()
        size = os.fstat(self._file).st_size
        if self._index:
            self._index.check_log_size(size)
        return size

    def _used_bytes(self) -> int:
        """Return the size that counts against the limit. Short lines have a large index."""
        return self._prepare() + (self._index.size if self._index else 0)

    def _append(self, parts: list[bytes], now: float) -> None:
        """Write and remove the first part. After an error, its unwritten end remains."""
        data = parts[0]
        for _ in range(external_rotation.MAX_ATTEMPTS):
            size, parts[0] = self._prepare(), data
            if self._index and data:
                self._index.record(size, now)
            while parts[0]:
                parts[0] = parts[0][os.write(self._file, parts[0]) :]
            if self._index or not external_rotation.may_miss_output(self._file, self._path):
                break
        del parts[0]

    def _splice(self, pipe: int, count: int) -> int:
        fcntl.fcntl(self._file, fcntl.F_SETFL, 0)  # The kernel refuses O_APPEND.
        try:
            return libc.splice(pipe, self._file, count)
        finally:
            fcntl.fcntl(self._file, fcntl.F_SETFL, os.O_APPEND)

    def _rotate(self) -> None:
        if self.backups:
            rotate(self._path, self.backups)
        else:
            os.ftruncate(self._file, 0)
        self.close()

    def _open(self) -> None:
        try:
            self._file = os.open(self._path, _APPEND, _FILE_MODE)
        except FileNotFoundError:
            # Not its parents: they belong to a state directory, which may have been deleted.
            Path(self._path).parent.mkdir(_DIRECTORY_MODE, exist_ok=True)
            self._file = os.open(self._path, _APPEND, _FILE_MODE)
