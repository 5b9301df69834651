"""Store the files that replace a container's /etc/resolv.conf and /etc/hosts.

A container can write to them without limit, so they are on disk, like the engine's own. They are on
the node's tmpfs only if the disk fails.
"""

import asyncio
import os
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from swarmd.common.concurrency import time_limit
from swarmd.state.state_dir import PRIVATE_DIR
from swarmd.state.task_dirs import TaskDirs, on_disk
from workers.agent.executors.docker.requirements import EngineFeatures

_DISK_SECONDS: Final = 1.0
_SELINUX_LABEL: Final = b"system_u:object_r:container_file_t:s0"


class ResolverFiles:
    """The files of one task. `contents` maps their paths in the container to their text."""

    def __init__(self, dirs: TaskDirs, task_id: str, features: EngineFeatures) -> None:
        self._disk = dirs.disk.tasks / task_id
        self._volatile = dirs.volatile.tasks / task_id
        self._features = features

    async def create(self, contents: Mapping[str, str]) -> list[dict[str, Any]]:
        """Write the files and return their mounts. Raise OSError."""
        try:
            await self._store(directory := self._disk, contents)
        except OSError:
            await self._store(directory := self._volatile, contents)
        return [
            {"Type": "bind", "Source": str(_source(directory, target)), "Target": target}
            for target in contents
        ]

    async def update(
        self, contents: Mapping[str, str], mounts: Sequence[Mapping[str, Any]]
    ) -> None:
        """Rewrite the files that an existing container mounts. Raise OSError."""
        sources = {mount.get("Source") for mount in mounts}
        for directory in {self._disk, self._volatile}:
            if any(str(_source(directory, target)) in sources for target in contents):
                await self._store(directory, contents)

    async def _store(self, directory: Path, contents: Mapping[str, str]) -> None:
        write = partial(self._write, directory, contents)
        if directory == self._volatile:
            await asyncio.to_thread(write)
        else:
            async with time_limit(_DISK_SECONDS):  # A slow disk completes the write later.
                await asyncio.shield(asyncio.wrap_future(on_disk(write)))

    def _write(self, directory: Path, contents: Mapping[str, str]) -> None:
        """Write in place, which keeps a bind mount attached and needs no space on a full disk."""
        directory.mkdir(PRIVATE_DIR, exist_ok=True)
        for target, text in contents.items():
            descriptor = os.open(_source(directory, target), os.O_WRONLY | os.O_CREAT, 0o644)
            with os.fdopen(descriptor, "wb") as file:
                file.write(text.encode())
                file.truncate()
                os.fchown(descriptor, *self._features.root)
                os.fchmod(descriptor, 0o644)
                if "selinux" in self._features.security:
                    os.setxattr(descriptor, "security.selinux", _SELINUX_LABEL)


def _source(directory: Path, target: str) -> Path:
    return directory / f"container-{Path(target).name}"
