"""Directories of ours in memory, for what tasks may read and no disk may keep.

    <place>/swarmd-<whose>          or, where somebody has taken that name,
    <place>/swarmd-<whose>.<any>

A place may be everybody's to write in, as /dev/shm is, and the name is no secret: so who was there
first decides nothing. Ours are found by their owner.
"""

import contextlib
import os
import stat
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

_IN_MEMORY: Final = frozenset({"tmpfs", "ramfs"})
_PRIVATE: Final = 0o700


class NoTmpfsError(Exception):
    """The text says what was looked for."""


class MemoryDirectory:
    """The one of this name, in the first of the places that is in memory."""

    def __init__(self, whose: str, places: Sequence[Path]) -> None:
        self._name = f"swarmd-{whose}"
        self._places = places

    def existing(self) -> list[Path]:
        """The existing directories: several where an earlier one became unusable."""
        found: list[Path] = []
        for place in self._places:
            also = sorted(place.glob(f"{self._name}.*"))
            found += [path for path in (place / self._name, *also) if _is_ours(path)]
        return found

    def create(self) -> Path:
        """The private directory, made if needed. Raises NoMemoryError, or OSError."""
        existing = self.existing()
        if existing:
            return existing[0]
        for place in self._places:
            if is_memory_backed(place) and os.access(place, os.W_OK):
                return self._make(place)
        places = ", ".join(map(str, self._places))
        raise NoTmpfsError(f"none of {places} is a tmpfs that swarmd can write to")

    def close(self) -> None:
        """Remove it where it is empty."""
        for path in self.existing():
            with contextlib.suppress(OSError):
                path.rmdir()

    def _make(self, place: Path) -> Path:
        path = place / self._name
        try:
            path.mkdir(mode=_PRIVATE)
        except FileExistsError:
            return Path(tempfile.mkdtemp(prefix=f"{self._name}.", dir=place))
        return path


def is_memory_backed(place: Path) -> bool:
    """Whether files there are in memory, by the mount that the directory is on."""
    try:
        device = place.stat().st_dev
        mounts = Path("/proc/self/mountinfo").read_text(errors="surrogateescape")
    except OSError:
        return False
    wanted = f"{os.major(device)}:{os.minor(device)}"
    kinds = {
        line.partition(" - ")[2].split(" ")[0]
        for line in mounts.splitlines()
        if line.split(" ")[2] == wanted
    }
    return bool(kinds & _IN_MEMORY)


def _is_ours(path: Path) -> bool:
    try:
        about = path.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(about.st_mode) and about.st_uid == os.geteuid()
