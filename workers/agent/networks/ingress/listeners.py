"""Find listening sockets and the processes that own them by reading /proc."""

import os
import re
import socket
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_PROC: Final = Path("/proc")
_LISTEN: Final = "0A"
_UNCONNECTED: Final = "07"
_FILES: Final = {"tcp": ("tcp", "tcp6"), "udp": ("udp", "udp6")}
_IPV4_MAPPED: Final = "0000000000000000FFFF0000"
_ANY_ADDRESS: Final = "0.0.0.0"  # noqa: S104  not used for binding
_MAX_ANCESTORS: Final = 64


@dataclass(frozen=True, slots=True)
class Listener:
    """A listening socket. The address 0.0.0.0 means all addresses."""

    protocol: str
    address: str
    port: int
    inode: str
    backlog: int = 0
    """The number of connections that are waiting to be accepted."""


@dataclass(frozen=True, slots=True)
class Owner:
    """The process that owns a socket."""

    pid: int
    name: str

    def __str__(self) -> str:
        return f"{self.name} (process {self.pid})"


def list_listeners(protocol: str, process: str = "self") -> Iterator[Listener]:
    """Yield the IPv4 and dual-stack listeners in the network namespace of a process."""
    for name in _FILES.get(protocol, ()):
        try:
            with (_PROC / process / "net" / name).open() as file:
                next(file)
                yield from _parse_listeners(protocol, file)
        except (OSError, StopIteration):
            continue  # IPv6 is disabled, or the process has exited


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
        if ipv4 := _parse_address(address):
            yield Listener(
                protocol, ipv4, int(port, 16), fields[9], int(fields[4].split(":")[1], 16)
            )


def _ephemeral_ports() -> range:
    first, last = (_PROC / "sys/net/ipv4/ip_local_port_range").read_text().split()
    return range(int(first), int(last) + 1)


def _parse_address(text: str) -> str:
    """Parse a hex address in host byte order. Return "" for an IPv6-only address."""
    if not text.strip("0"):
        return _ANY_ADDRESS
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
                if inode := inode_by_link.get(target):
                    owners.setdefault(inode, Owner(int(process.name), _process_name(process)))
    return owners


def _open_files(process: Path) -> Iterator[str]:
    try:
        for entry in os.scandir(process / "fd"):
            yield str(Path(entry.path).readlink())
    except OSError:
        return  # the process exited or closed the file during the scan


def _process_name(process: Path) -> str:
    try:
        return (process / "comm").read_text().strip()
    except OSError:
        return "a process"


def find_service(pid: int, services_by_pid: Mapping[int, str]) -> str:
    """Return the service of a process or its nearest ancestor, or "" if there is none."""
    for _ in range(_MAX_ANCESTORS):
        if pid in services_by_pid:
            return services_by_pid[pid]
        try:
            stat = (_PROC / str(pid) / "stat").read_text()
        except OSError:
            return ""
        match = re.match(r".*\) \S (\d+)", stat, re.DOTALL)
        pid = int(match[1]) if match else 0
        if pid <= 1:
            return ""
    return ""
