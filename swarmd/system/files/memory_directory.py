"""Private directories on a tmpfs, for data that must not or cannot be written to disk.

The directory is `<parent>/swarmd-<owner>`, with a random suffix if that name is taken. The name is
predictable and the parent may be world-writable, like /dev/shm, so only directories owned by the
current user are trusted.
"""

import contextlib
import os
import pwd
import stat
import tempfile
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import Final

_MEMORY_FILESYSTEMS: Final = frozenset({"tmpfs", "ramfs"})
_PRIVATE_MODE: Final = 0o700
_FIRST_REGULAR_UID: Final = 1000


class NoTmpfsError(Exception):
    """None of the candidate directories is a writable tmpfs."""


class MemoryDirectory:
    """A private directory in the first of `parents` that is backed by memory."""

    def __init__(self, owner: str, parents: Sequence[Path]) -> None:
        self._name = f"swarmd-{owner}"
        self._parents = parents

    def existing(self) -> list[Path]:
        """Return the existing directories. There may be several if one became unusable."""
        return list(filter(_is_owned_directory, self._candidates))

    @cached_property
    def _candidates(self) -> list[Path]:
        """The paths to check. The parents are listed again only after `_make` has added one."""
        return [
            path
            for parent in self._parents
            for path in (parent / self._name, *sorted(parent.glob(f"{self._name}.*")))
        ]

    def create(self) -> Path:
        """Return the directory, creating it if needed. Raise NoTmpfsError or OSError."""
        existing = self.existing()
        if existing:
            return existing[0]
        for parent in self._parents:
            if is_memory_backed(parent) and os.access(parent, os.W_OK):
                return self._make(parent)
        parents = ", ".join(map(str, self._parents))
        raise NoTmpfsError(f"none of {parents} is a tmpfs that swarmd can write to")

    def close(self) -> None:
        """Remove the directory if it is empty."""
        for path in self.existing():
            with contextlib.suppress(OSError):
                path.rmdir()

    def _make(self, parent: Path) -> Path:
        path = parent / self._name
        try:
            path.mkdir(mode=_PRIVATE_MODE)
        except FileExistsError:
            path = Path(tempfile.mkdtemp(prefix=f"{self._name}.", dir=parent))
            del self._candidates
        return path


def lasting_parents() -> list[Path]:
    """Return the candidates for a directory that must last until the next boot.

    logind deletes a regular user's shared memory at logout, unless lingering is enabled.
    """
    uid, shared = os.geteuid(), Path("/dev/shm")  # noqa: S108 - needs a tmpfs
    if uid == 0:
        return [Path("/run"), shared]
    if uid >= _FIRST_REGULAR_UID and Path("/run/systemd/users").is_dir():
        with contextlib.suppress(KeyError):
            if not Path("/var/lib/systemd/linger", pwd.getpwuid(uid).pw_name).exists():
                return []
    return [shared]


def is_memory_backed(directory: Path) -> bool:
    """Return whether the directory is on a tmpfs or ramfs."""
    try:
        device = directory.stat().st_dev
        mounts = Path("/proc/self/mountinfo").read_text(errors="surrogateescape")
    except OSError:
        return False
    device_id = f"{os.major(device)}:{os.minor(device)}"
    filesystems = {
        line.partition(" - ")[2].split(" ")[0]
        for line in mounts.splitlines()
        if line.split(" ")[2] == device_id
    }
    return bool(filesystems & _MEMORY_FILESYSTEMS)


def _is_owned_directory(path: Path) -> bool:
    try:
        info = path.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(info.st_mode) and info.st_uid == os.geteuid()
