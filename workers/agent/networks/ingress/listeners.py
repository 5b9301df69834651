"""Find listening sockets and the processes that own them by reading /proc."""

import contextlib
import os
import re
import socket
import sys
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import psutil

from swarmd import api
from workers.common.task_usage import UsageReader

_PROC: Final = Path("/proc")
_LISTEN: Final = "0A"
_UNCONNECTED: Final = "07"
_FILES: Final = {"tcp": ("tcp", "tcp6"), "udp": ("udp", "udp6")}
_IPV4_MAPPED: Final = "0000000000000000FFFF0000"
_IPV6_LOOPBACK: Final = "00000000000000000000000001000000"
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
    for name in _FILES.get(protocol, ()):
        try:
            with (_PROC / process / "net" / name).open() as file:
                next(file)
                yield from _parse_listeners(protocol, file)
        except (OSError, StopIteration):
            continue  # IPv6 is disabled, or the process has exited


def list_task_listeners(task: api.Task) -> list[Listener] | None:
    """Return the listeners of a task's processes, or None if they cannot be inspected."""
    try:
        pids = UsageReader().list_pids(task)
        files = {target for pid in pids for target in _open_files(_PROC / str(pid))}
    except OSError:
        return None
    if not any(target.startswith("socket:") for target in files):
        return [] if files else None
    return [
        listener
        for protocol in _FILES
        for listener in list_listeners(protocol, str(task.status.container.pid))
        if f"socket:[{listener.inode}]" in files
    ]


def _parse_listeners(protocol: str, rows: Iterable[str]) -> Iterator[Listener]:
    ephemeral = _ephemeral_ports()
    state = _LISTEN if protocol == "tcp" else _UNCONNECTED
    for row in rows:
        fields = row.split()
        if fields[3] != state:
            if protocol == "tcp":
                return  # the kernel lists all listeners before any connections
            continue
        address, port = fields[1].split(":")
        if protocol == "udp" and int(port, 16) in ephemeral:
            continue  # a client socket that is waiting for a response
        backlog = int(fields[4].split(":")[1], 16)
        ipv4 = _parse_address(address)
        is_loopback = ipv4.startswith("127.") or address == _IPV6_LOOPBACK
        yield Listener(protocol, ipv4, int(port, 16), fields[9], backlog, is_loopback)


def _ephemeral_ports() -> range:
    first, last = (_PROC / "sys/net/ipv4/ip_local_port_range").read_text().split()
    return range(int(first), int(last) + 1)


def _parse_address(text: str) -> str:
    """Parse a hex address in host byte order. Return "" for an IPv6-only address."""
    if not text.strip("0"):
        return ANY_ADDRESS
    if len(text) > 8:  # noqa: PLR2004  hex digits of an IPv4 address
        if not text.startswith(_IPV4_MAPPED):
            return ""
        text = text[-8:]
    return socket.inet_ntoa(int(text, 16).to_bytes(4, sys.byteorder))


def find_owners(inodes: Collection[str]) -> dict[str, Owner]:
    """Return the owner of each socket inode. This scans all processes, so cache the result."""
    owners: dict[str, Owner] = {}
    inode_by_link = {f"socket:[{inode}]": inode for inode in inodes}
    for process in _PROC.iterdir() if inode_by_link else ():
        if process.name.isdecimal():
            for target in _open_files(process):
                if (inode := inode_by_link.get(target)) and inode not in owners:
                    with contextlib.suppress(OSError):  # the process has exited
                        owners[inode] = _describe(process)
    return owners


def _open_files(process: Path) -> Iterator[str]:
    with contextlib.suppress(OSError):  # the process has exited
        for entry in os.scandir(process / "fd"):
            with contextlib.suppress(OSError):  # it has closed this file
                yield str(Path(entry.path).readlink())


def _describe(process: Path) -> Owner:
    name = (process / "comm").read_text(errors="replace").strip()
    cgroup = _TASK_CGROUP.search((process / "cgroup").read_text(errors="replace"))
    lineage = [int(process.name)]
    with contextlib.suppress(psutil.Error):
        lineage += [parent.pid for parent in psutil.Process(lineage[0]).parents()]
    return Owner(name, tuple(lineage), cgroup[1] if cgroup else "")
