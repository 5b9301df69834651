"""Report file systems that are nearly full or accept no writes, even if the node is idle."""

import asyncio
import os
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from swarmd.api.scheduling.node_problems import ProblemKind
from swarmd.clock import Clock
from swarmd.concurrency import sleep_aligned
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from swarmd.system.disks import write_error
from workers.agent.problems import Problems

CHECK_SECONDS: Final = 10.0
_LOW_CHECK_SECONDS: Final = 2.0
_LOW_FRACTION: Final = 0.1
_LOW_BYTES: Final = 10 << 30
_LOW_INODES: Final = 100_000
_RECOVERY_FACTOR: Final = 1.25
_SOURCE: Final = "disk monitor"


def is_low(free: int, total: int, limit: int, *, was_low: bool) -> bool:
    """Return whether less than a tenth, and less than `limit`, is free. Recovery needs a margin."""
    threshold = min(total * _LOW_FRACTION, limit)
    return free < threshold * (_RECOVERY_FACTOR if was_low else 1)


class DiskMonitor:
    """A periodic check of the file systems of the state, apps and Docker directories."""

    def __init__(
        self,
        state_dir: StateDir,
        problems: Problems,
        clock: Clock,
        docker_directories: Callable[[], list[Path]] = list,
    ) -> None:
        # Each of these may be a mount point.
        self._state = (state_dir.root, state_dir.tasks, state_dir.store.parent, state_dir.etcd)
        self._apps = ArtifactDirs(state_dir).root
        self._docker_directories = docker_directories
        self._problems = problems
        self._clock = clock
        self._low: list[tuple[Path, str]] = []

    async def run(self) -> None:
        """Check until cancelled, in a thread of its own because a stalled disk blocks it."""
        pool = ThreadPoolExecutor(1, thread_name_prefix="disk-monitor")
        try:
            while True:
                error = await asyncio.get_running_loop().run_in_executor(pool, self._check)
                warnings = (
                    f"the file system of {path} is low on {what}" for path, what in self._low
                )
                self._problems.set(ProblemKind.DISK_SPACE, "; ".join(warnings), source=_SOURCE)
                self._problems.set(ProblemKind.STORAGE, error, source=_SOURCE)
                await sleep_aligned(
                    self._clock, _LOW_CHECK_SECONDS if error or self._low else CHECK_SECONDS
                )
        finally:
            pool.shutdown(wait=False)

    def _check(self) -> str:
        """Update the list of shortages, and return an error if the state cannot be written."""
        low, suspects = [], []
        for path, usage in _file_systems((*self._state, self._apps, *self._docker_directories())):
            shortages = self._shortages(path, usage)
            low += shortages
            # Only a write shows whether root can still use reserved blocks.
            if path in self._state and (shortages or usage.f_flag & os.ST_RDONLY):
                suspects.append(path)
        self._low = low
        return write_error(suspects)

    def _shortages(self, path: Path, usage: os.statvfs_result) -> list[tuple[Path, str]]:
        resources = {
            "space": (usage.f_bavail * usage.f_frsize, usage.f_blocks * usage.f_frsize, _LOW_BYTES),
            "inodes": (usage.f_favail, usage.f_files, _LOW_INODES),
        }
        return [
            (path, name)
            for name, amounts in resources.items()
            if is_low(*amounts, was_low=(path, name) in self._low)
        ]


def _file_systems(paths: Sequence[Path]) -> Iterable[tuple[Path, os.statvfs_result]]:
    """Return the first of the paths on each file system, with its usage."""
    by_device: dict[int, tuple[Path, os.statvfs_result]] = {}
    for path in paths:
        try:
            if (device := path.stat().st_dev) not in by_device:
                by_device[device] = path, os.statvfs(path)
        except OSError:
            continue  # Some of the directories are created on first use.
    return by_device.values()
