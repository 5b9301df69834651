"""Find the processes that own sockets by reading /proc."""

import contextlib
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

from swarmd.system.network.proc_sockets import open_files

_PROC: Final = Path("/proc")
_TASK_CGROUP: Final = re.compile(r"/swarmd/[^/\n]+/([^/\n]+)")


@dataclass(frozen=True, slots=True)
class Owner:
    """The process that owns a socket. It is empty if none is visible, as for a kernel service."""

    name: str = ""
    lineage: tuple[int, ...] = ()
    """Its PID, followed by those of its ancestors."""
    program_id: str = ""
    """The ID of the task or setup command whose cgroup it is in."""

    def __str__(self) -> str:
        return f"{self.name} (process {self.lineage[0]})" if self.lineage else "another program"


def find_owners(inodes: Collection[str]) -> dict[str, Owner]:
    """Return the owner of each socket inode. This scans all processes, so cache the result."""
    owners: dict[str, Owner] = {}
    inode_by_link = {f"socket:[{inode}]": inode for inode in inodes}
    for process in _PROC.iterdir() if inode_by_link else ():
        if process.name.isdecimal():
            for target in visible_files(int(process.name)):
                if (inode := inode_by_link.get(target)) and inode not in owners:
                    with contextlib.suppress(OSError):  # the process has exited
                        owners[inode] = _describe(process)
    return owners


def visible_files(pid: int) -> Iterator[str]:
    """Yield the open files of a process, unless it has exited or cannot be inspected."""
    with contextlib.suppress(OSError):
        yield from open_files(pid)


def _describe(process: Path) -> Owner:
    name = (process / "comm").read_text(errors="replace").strip()
    cgroup = _TASK_CGROUP.search((process / "cgroup").read_text(errors="replace"))
    lineage = [int(process.name)]
    with contextlib.suppress(psutil.Error):
        lineage += [parent.pid for parent in psutil.Process(lineage[0]).parents()]
    return Owner(name, tuple(lineage), cgroup[1] if cgroup else "")
