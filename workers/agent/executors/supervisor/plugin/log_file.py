"""The `file` log driver: a rotated file at a fixed path, which several tasks can share."""

import contextlib
import os
import time
from collections.abc import Callable
from typing import Final

from swarmd.system.files import external_rotation, log_paths
from swarmd.system.files.file_access import User
from workers.agent.executors.supervisor.rotating_log import split

_RECHECK_SECONDS: Final = 1.0


class LogFile:
    """A file that is reopened by path if another program moves it. Errors drop output."""

    def __init__(
        self,
        path: str,
        user: User | None,
        warn: Callable[[str], None],
        mode: int = log_paths.FILE_MODE,
    ) -> None:
        self._mode = mode
        self._user = user
        self._is_behind_link = False
        self._path = path
        self._warn = warn
        self._file = self._directory = -1
        self._name = ""
        self._previous: os.stat_result | None = None
        self._next_check = 0.0
        self._has_failed = False

    def write(self, data: bytes, max_bytes: int, backups: int) -> None:
        """Append data, and rotate the file before it exceeds `max_bytes`, unless that is 0."""
        try:
            self._prepare()
            if self._file < 0:
                return
            first, *others = split(data, os.fstat(self._file).st_size, max_bytes, backups)
            self._append(first)
            for part in others:
                self._open(rotate=backups)
                self._append(part)
        except OSError as error:
            if not self._has_failed:
                self._warn(f"dropping task output: cannot write to {self._path}: {error.strerror}")
            self._has_failed = True
        else:
            self._has_failed = False

    def close(self) -> None:
        """Close the file. The next write opens it again."""
        self._next_check = 0.0
        self._close_file()

    def _append(self, data: bytes) -> None:
        for _ in range(external_rotation.MAX_ATTEMPTS):
            remaining = data
            while remaining:
                remaining = remaining[os.write(self._file, remaining) :]
            if not external_rotation.may_miss_output(self._file, self._name, self._directory):
                return
            self._prepare()

    def _prepare(self) -> None:
        """Reopen the file if it was moved, and regularly in case the rest of its path changed."""
        if self._file >= 0 and external_rotation.is_moved(self._file, self._name, self._directory):
            external_rotation.wait_for_replacement(self._file, self._name, self._directory)
            self.close()
        if (now := time.monotonic()) >= self._next_check:
            self._next_check = now + _RECHECK_SECONDS
            self._open()

    def _close_file(self) -> None:
        with contextlib.suppress(OSError):
            self._previous = os.fstat(self._file)
        for descriptor in (self._file, self._directory):
            if descriptor >= 0:
                with contextlib.suppress(OSError):
                    os.close(descriptor)
        self._file = self._directory = -1

    def _open(self, rotate: int | None = None) -> None:
        try:
            # A release may delete its link and create it again. No directory must take its place.
            location = log_paths.locate(self._path, self._user, create=not self._is_behind_link)
        except OSError as error:
            if self._directory < 0 or not isinstance(error, FileNotFoundError):
                self._close_file()
                raise
            location = log_paths.Location(os.dup(self._directory), self._name, self._is_behind_link)
        self._close_file()
        self._directory, self._name, self._is_behind_link = location
        if rotate is not None:
            _rotate(self._directory, self._name, rotate)
        self._file = log_paths.open_file(self._directory, self._name, self._previous, self._mode)


def _rotate(directory: int, name: str, backups: int) -> None:
    count = 0  # A spec can set a huge number of backups, so visit only those that exist.
    while count + 1 < backups and os.access(f"{name}.{count + 1}", os.F_OK, dir_fd=directory):
        count += 1
    with contextlib.suppress(FileNotFoundError):  # Renaming over it would make ext4 flush data.
        os.unlink(f"{name}.{count + 1}" if backups else name, dir_fd=directory)
    for number in reversed(range(min(backups, count + 1))):
        source = f"{name}.{number}" if number else name
        with contextlib.suppress(FileNotFoundError):
            os.rename(source, f"{name}.{number + 1}", src_dir_fd=directory, dst_dir_fd=directory)
