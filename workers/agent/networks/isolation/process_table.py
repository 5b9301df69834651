"""A table with rules that match the cgroups of host processes."""

import asyncio
import platform
import re
from collections.abc import Callable, Sequence
from typing import Final

from swarmd import api
from swarmd.system.commands import CommandError, run
from workers.agent.executors.supervisor.isolation import cgroup_mount
from workers.agent.networks.isolation import processes
from workers.agent.networks.isolation.processes import Process
from workers.common.nftables.rules import ManagedTable
from workers.common.nftables.tables import Table

_MIN_KERNEL: Final = (5, 15)
_MIN_NFT: Final = (0, 9, 9)


class ProcessTable(ManagedTable):
    """A table that omits the rules of processes only if the host is too old for them."""

    def __init__(self, name: str) -> None:
        super().__init__(name, "inet")
        self._finder = processes.ProcessFinder()
        self.unsupported = "" if cgroup_mount() else "cgroup v2 is not mounted"
        """The reason why the rules of processes are omitted, or empty."""
        self.task_ids: frozenset[str] = frozenset()
        """The tasks whose rules are installed."""
        self._has_worked = False

    async def apply_for(
        self, tasks: Sequence[api.Task], build: Callable[[tuple[Process, ...]], Table | None]
    ) -> None:
        """Install the table that `build` returns for the tasks' processes."""
        found = await self._find(tasks)
        while True:
            try:
                await self.apply(build(found))
            except CommandError:
                failed, found = found, await self._find(tasks)
                if found != failed:
                    continue  # a task has just exited, so nft could not find its cgroup
                if not found or self._has_worked or not await asyncio.to_thread(is_old_host):
                    raise
                await self.apply(build(()))
                self.unsupported = "this requires Linux 5.15 and nftables 0.9.9"
            else:
                self._has_worked |= bool(found)
                self.task_ids = frozenset(process.task_id for process in found)
            return

    async def _find(self, tasks: Sequence[api.Task]) -> tuple[Process, ...]:
        if self.unsupported or not tasks:
            return ()
        return await asyncio.to_thread(self._finder.find, tasks)


def is_old_host() -> bool:
    """Return whether the host may be unable to match cgroups. Some kernels have a backport."""
    return (
        _version(platform.release()) < _MIN_KERNEL or _version(run("nft", "--version")) < _MIN_NFT
    )


def _version(text: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", text)[:3]))
