"""The two files with a data directory's stamp. Every method blocks.

SLOT.json describes the directory beside it. The copy in the state directory is what the node
expects there. It is written last and read first, so it is never ahead unless the disk has changed.
"""

import contextlib
import os
import threading
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from swarmd.api.protos.data_pb2 import DataStamp
from swarmd.rules.runtime import data_stamps
from swarmd.state.state_dir import make_directory, remove_file, replace_file

_FILE_BYTES: Final = 160  # less than a sector, and constant, so that it can be overwritten
_LOCKS: Final[WeakValueDictionary[Path, "threading.RLock"]] = WeakValueDictionary()
_LOCKS_LOCK: Final = threading.Lock()


class StampFiles:
    """Writers hold `lock` from their read to their write. A task's check needs no lock."""

    def __init__(self, beside: Path, remembered: Path) -> None:
        self._beside = beside
        self._remembered = remembered
        with _LOCKS_LOCK:
            self.lock = _LOCKS.setdefault(beside, threading.RLock())

    def found(self) -> DataStamp | None:
        return _read(self._beside)

    def remembered(self) -> DataStamp | None:
        return _read(self._remembered)

    def latest(self) -> DataStamp:
        """Return the stamp of the directory, even if it is gone, or else an empty stamp."""
        return self.found() or self.remembered() or DataStamp()

    def write(self, stamp: DataStamp) -> None:
        """Store a stamp if possible. A full disk must not keep a task from starting."""
        with contextlib.suppress(OSError):
            if stamp != self.found():
                _write(self._beside, stamp)
            if stamp != self.remembered():
                make_directory(self._remembered.parent)
                _write(self._remembered, stamp)

    def forget(self) -> None:
        """Accept whichever directory is there."""
        with self.lock:
            remove_file(self._remembered)

    def remove(self) -> None:
        with self.lock:
            self.forget()
            remove_file(self._beside)


def _read(path: Path) -> DataStamp | None:
    try:
        return data_stamps.decode(path.read_bytes())
    except (FileNotFoundError, NotADirectoryError):
        return None


def _write(path: Path, stamp: DataStamp) -> None:
    content = data_stamps.encode(stamp).encode().ljust(_FILE_BYTES) + b"\n"
    try:
        replace_file(path, content)
    except OSError:  # This needs no free space.
        with path.open("r+b", buffering=0) as file:
            file.write(content)
            os.fsync(file.fileno())
