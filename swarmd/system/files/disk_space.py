"""Measure a file system's free space, and decide whether it is enough."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

RESERVED_BYTES: Final = 64 << 20
"""The disk space that artifacts leave for the store, logs and running tasks."""
_RESERVED_INODES: Final = 100
_LOW_FRACTION: Final = 0.1
_LOW_BYTES: Final = 10 << 30
_LOW_INODES: Final = 100_000
_RECOVERY_FACTOR: Final = 1.25
_MIN_TARGET_BYTES: Final = 256 << 20  # Below this, old logs are deleted and uploads are not copied.


@dataclass(frozen=True, slots=True)
class Room:
    """An amount of a file system's two resources."""

    bytes: int = 0
    inodes: int = 0

    def __add__(self, other: "Room") -> "Room":
        return Room(self.bytes + other.bytes, self.inodes + other.inodes)


RESERVED: Final = Room(RESERVED_BYTES, _RESERVED_INODES)


@dataclass(frozen=True, slots=True)
class DiskSpace:
    """One measurement. A total of 0 means that the file system does not limit the resource."""

    device: int
    free: Room
    total: Room
    is_read_only: bool = False

    @classmethod
    def of(cls, path: Path) -> Self:
        """Measure the file system of a path, or raise OSError. Blocks."""
        usage = os.statvfs(path)
        free = Room(usage.f_bavail * usage.f_frsize, usage.f_favail)
        total = Room(usage.f_blocks * usage.f_frsize, usage.f_files)
        return cls(path.stat().st_dev, free, total, bool(usage.f_flag & os.ST_RDONLY))

    @classmethod
    def of_each(cls, *paths: Path) -> dict[Path, Self]:
        """Measure the first existing path on each file system. Blocks."""
        by_device: dict[int, tuple[Path, Self]] = {}
        for path in paths:
            try:
                space = cls.of(path)
            except OSError:
                continue  # Some directories are created on first use.
            by_device.setdefault(space.device, (path, space))
        return dict(by_device.values())

    def threshold(self, *, was_low: bool = False) -> Room:
        """Return the free amount below which the node warns. Recovery needs a margin."""
        factor = _RECOVERY_FACTOR if was_low else 1
        return Room(
            int(min(self.total.bytes * _LOW_FRACTION, _LOW_BYTES) * factor),
            int(min(self.total.inodes * _LOW_FRACTION, _LOW_INODES) * factor),
        )

    @property
    def target(self) -> Room:
        """The amount that the node tries to keep free, which also ends a warning."""
        recovery = self.threshold(was_low=True)
        return Room(max(recovery.bytes, _MIN_TARGET_BYTES), recovery.inodes)

    def lacks(self, wanted: Room) -> list[str]:
        """Return the names of the resources of which less than `wanted` is free."""
        is_short = {
            "space": self.total.bytes and self.free.bytes < wanted.bytes,
            "inodes": self.total.inodes and self.free.inodes < wanted.inodes,
        }
        return [name for name in is_short if is_short[name]]
