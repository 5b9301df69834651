"""Find listening sockets and the processes that own them by reading /proc."""

import contextlib
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import psutil

from swarmd import api
from swarmd.system.proc_sockets import bound_sockets, open_files
from swarmd.system.task_usage import UsageReader

_PROC: Final = Path("/proc")
ANY_ADDRESS: Final = "0.0.0.0"  # noqa: S104  not used for binding
_TASK_CGROUP: Final = re.compile(r"/swarmd/[^/\n]+/([^/\n]+)")


@dataclass(frozen=True, slots=True)
class Listener:
    """A listening socket. The address 0.0.0.0 means all addresses, and "" one IPv6 address."""

    protocol: str
    address: str
    port: int
    inode: str
    backlog: int = field(default=0, compare=False)
    """The number of connections that are waiting to be accepted."""
    is_loopback: bool = False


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


def list_listeners(protocol: str, process: str = "self") -> Iterator[Listener]:
    """Yield the listeners in the network namespace of a process."""
    clients = _ephemeral_ports() if protocol == "udp" else ()  # waiting for a response
    for address, port, inode, backlog in bound_sockets(protocol, process):
        if port not in clients:
            ipv4 = ANY_ADDRESS if address == "::" else "" if ":" in address else address
            is_loopback = address.startswith("127.") or address == "::1"
            yield Listener(protocol, ipv4, port, str(inode), backlog, is_loopback)


def list_task_listeners(task: api.Task) -> list[Listener] | None:
    """Return the listeners of a task's processes, or None if they cannot be inspected."""
    try:
        pids = UsageReader().list_pids(task)
        files = {target for pid in pids for target in _visible_files(pid)}
    except OSError:
        return None
    if not any(target.startswith("socket:") for target in files):
        return [] if files else None
    return [
        listener
        for protocol in ("tcp", "udp")
        for listener in list_listeners(protocol, str(task.status.container.pid))
        if f"socket:[{listener.inode}]" in files
    ]


def _ephemeral_ports() -> range:
    first, last = (_PROC / "sys/net/ipv4/ip_local_port_range").read_text().split()
    return range(int(first), int(last) + 1)


def find_owners(inodes: Collection[str]) -> dict[str, Owner]:
    """Return the owner of each socket inode. This scans all processes, so cache the result."""
    owners: dict[str, Owner] = {}
    inode_by_link = {f"socket:[{inode}]": inode for inode in inodes}
    for process in _PROC.iterdir() if inode_by_link else ():
        if process.name.isdecimal():
            for target in _visible_files(int(process.name)):
                if (inode := inode_by_link.get(target)) and inode not in owners:
                    with contextlib.suppress(OSError):  # the process has exited
                        owners[inode] = _describe(process)
    return owners


def _visible_files(pid: int) -> Iterator[str]:
    with contextlib.suppress(OSError):
        yield from open_files(pid)


def _describe(process: Path) -> Owner:
    name = (process / "comm").read_text(errors="replace").strip()
    cgroup = _TASK_CGROUP.search((process / "cgroup").read_text(errors="replace"))
    lineage = [int(process.name)]
    with contextlib.suppress(psutil.Error):
        lineage += [parent.pid for parent in psutil.Process(lineage[0]).parents()]
    return Owner(name, tuple(lineage), cgroup[1] if cgroup else "")
