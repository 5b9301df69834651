"""Divide a node's memory among its tasks' temporary directories. There is no I/O here.

The kernel limits each tmpfs, but not their total, and a program can fill one in milliseconds. The
sizes therefore add up to less than the node's pool, and a directory grows as it is used. A single
shared tmpfs would let one task take the space of all others.

An upload arrives faster than a directory can grow, so /tmp is the exception. All tasks are offered
the same free memory there, and the offer shrinks as soon as some of them use it. Tasks that begin
together can still use up the pool, so /tmp has a minimum size that does not depend on it.
"""
# ruff: noqa: S108 - these paths are mount points

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from swarmd.system.sandbox.private_tmpfs import INODE_BYTES

MIN_BYTES: Final = 1 << 20
_MIN_TMP_BYTES: Final = 4 << 20
_UPLOAD_BYTES: Final = 256 << 20
_MIN_FILES: Final = 256
_BYTES_PER_FILE: Final = 4096 + INODE_BYTES
_WEIGHTS: Final = {"/var/tmp": 1, "/dev/shm": 2}
_DEFAULT_WEIGHT: Final = 7


@dataclass(frozen=True, slots=True)
class Pool:
    """The memory for the temporary files of all tasks."""

    available_bytes: int
    used_bytes: int
    reserved_bytes: int
    """The sizes of the directories that cannot be measured, as before their task starts."""
    tasks: int

    @property
    def free_bytes(self) -> int:
        total = (self.available_bytes + self.used_bytes) * 2 // 3
        return total - self.used_bytes - self.reserved_bytes

    def room(self, own_bytes: int = 0) -> int:
        """Return how much a task may add to its files.

        It gets an equal part of the free space, up to a third of what the others leave in total.
        Some space therefore remains, however many tasks fill their directories.
        """
        free = self.free_bytes
        return max(0, min(free // (self.tasks + 1), (free + own_bytes) // 3 - own_bytes))

    def rooms(self, own_bytes: int, paths: Collection[str], writers: int) -> dict[str, int]:
        """Return how much a running task may add to each directory while `writers` tasks grow."""
        free, rooms = self.free_bytes, split(self.room(own_bytes), paths)
        if "/tmp" in rooms:
            most = min(_UPLOAD_BYTES, (free + own_bytes) // 2)
            share = free // (2 * writers) if writers else free  # The writers leave half.
            unassigned = share - sum(rooms.values())
            rooms["/tmp"] += max(0, min(unassigned, most - own_bytes - rooms["/tmp"]))
        return rooms


def split(room: int, paths: Collection[str]) -> dict[str, int]:
    """Divide a task's room among its directories."""
    weights = {path: _WEIGHTS.get(path, _DEFAULT_WEIGHT) for path in paths}
    return {path: room * weight // sum(weights.values()) for path, weight in weights.items()}


def mount_options(path: str, room: int, data_bytes: int = 0, files: int = 0) -> str:
    """Return the limits of a directory with this content."""
    inodes = max(_MIN_FILES, files + room // _BYTES_PER_FILE)
    size = max(_MIN_TMP_BYTES if path == "/tmp" else MIN_BYTES, data_bytes + room)
    return f"size={size},nr_inodes={inodes}"
