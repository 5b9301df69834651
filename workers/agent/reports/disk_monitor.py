"""Report file systems that are nearly full or accept no writes, even if the node is idle."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import sleep_aligned
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from swarmd.system.disks import write_error
from swarmd.system.files.disk_space import DiskSpace
from workers.agent.common.problems import Problems

CHECK_SECONDS: Final = 10.0
_LOW_CHECK_SECONDS: Final = 2.0
_SOURCE: Final = "disk monitor"


class DiskMonitor:
    """A periodic check of the file systems of the state, runtime, apps and Docker directories."""

    def __init__(
        self,
        state_dir: StateDir,
        problems: Problems,
        clock: Clock,
        docker_directories: Callable[[], list[Path]] = list,
    ) -> None:
        # Each of these may be a mount point.
        self._state = (
            state_dir.root,
            state_dir.tasks,
            state_dir.store.parent,
            state_dir.etcd,
            state_dir.volatile.root,
        )
        self._apps = ArtifactDirs(state_dir).root
        self._docker_directories = docker_directories
        self._problems = problems
        self._clock = clock
        self._low: list[tuple[Path, str]] = []

    async def run(self, observe: Callable[[Path, DiskSpace], None]) -> None:
        """Check until cancelled, in a thread of its own because a stalled disk blocks it."""
        pool = ThreadPoolExecutor(1, thread_name_prefix="disk-monitor")
        try:
            while True:
                spaces, error = await asyncio.get_running_loop().run_in_executor(pool, self._check)
                for path, space in spaces.items():
                    observe(path, space)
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

    def _check(self) -> tuple[dict[Path, DiskSpace], str]:
        """Update the shortages. Return the measurements, and why the state cannot be written."""
        low, suspects = [], []
        spaces = DiskSpace.of_each(*self._state, self._apps, *self._docker_directories())
        for path, space in spaces.items():
            shortages = [
                (path, name)
                for name in space.lacks(space.threshold(was_low=True))
                if (path, name) in self._low or name in space.lacks(space.threshold())
            ]
            low += shortages
            # Only a write shows whether root can still use reserved blocks.
            if path in self._state and (shortages or space.is_read_only):
                suspects.append(path)
        self._low = low
        return spaces, write_error(suspects)
