"""Which programs of this host listen on published ports by themselves.

The mesh takes no port from them: on this node it leaves theirs alone, and says whose they are.
"""

import os
import re
import socket
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_PROC: Final = Path("/proc")
_LISTENS: Final = "0A"
_UNCONNECTED: Final = "07"
_FILES: Final = {"tcp": ("tcp", "tcp6"), "udp": ("udp", "udp6")}
_MAPPED: Final = "0000000000000000FFFF0000"
_ALL: Final = "0.0.0.0"  # noqa: S104  nothing is bound here
_MOST_ANCESTORS: Final = 64


@dataclass(frozen=True, slots=True)
class Listener:
    """A socket that waits for others, at one address or at all (0.0.0.0)."""

    protocol: str
    address: str
    port: int
    inode: str
    backlog: int = 0
    """Connections that its program has not accepted yet."""


@dataclass(frozen=True, slots=True)
class Owner:
    """The process that has a socket."""

    pid: int
    name: str

    def __str__(self) -> str:
        return f"{self.name} (process {self.pid})"


def list_listeners(protocol: str, process: str = "self") -> Iterator[Listener]:
    """All of that process's network; IPv6 ones where they take IPv4 too."""
    for name in _FILES.get(protocol, ()):
        try:
            with (_PROC / process / "net" / name).open() as file:
                next(file)
                yield from _listening(protocol, file)
        except (OSError, StopIteration):
            continue  # no IPv6 here, or the process is gone


def _listening(protocol: str, rows: Iterable[str]) -> Iterator[Listener]:
    asking = _ports_of_clients()
    state = _LISTENS if protocol == "tcp" else _UNCONNECTED
    for row in rows:
        fields = row.split()
        if fields[3] != state:
            if protocol == "tcp":
                return  # those that listen stand first, before any number of connections
            continue
        address, port = fields[1].split(":")
        if protocol == "udp" and int(port, 16) in asking:
            continue  # it waits for an answer
        if found := _address(address):
            yield Listener(
                protocol, found, int(port, 16), fields[9], int(fields[4].split(":")[1], 16)
            )


def _ports_of_clients() -> range:
    first, last = (_PROC / "sys/net/ipv4/ip_local_port_range").read_text().split()
    return range(int(first), int(last) + 1)


def _address(text: str) -> str:
    """As the kernel writes it: words of four bytes in the host's order; empty for one of IPv6."""
    if not text.strip("0"):
        return _ALL
    if len(text) > 8:  # noqa: PLR2004  hex digits of an IPv4 address
        if not text.startswith(_MAPPED):
            return ""
        text = text[-8:]
    return socket.inet_ntoa(int(text, 16).to_bytes(4, sys.byteorder))


def find_owners(inodes: Collection[str]) -> dict[str, Owner]:
    """The process of each socket; a look at every process, so only for what is new."""
    found: dict[str, Owner] = {}
    wanted = {f"socket:[{inode}]": inode for inode in inodes}
    for process in _PROC.iterdir() if wanted else ():
        if process.name.isdecimal():
            for target in _open_files(process):
                if inode := wanted.get(target):
                    found.setdefault(inode, Owner(int(process.name), _name(process)))
    return found


def _open_files(process: Path) -> Iterator[str]:
    try:
        for entry in os.scandir(process / "fd"):
            yield str(Path(entry.path).readlink())
    except OSError:
        return  # it has ended, or closed one in between


def _name(process: Path) -> str:
    try:
        return (process / "comm").read_text().strip()
    except OSError:
        return "a process"


def find_service(pid: int, roots: Mapping[int, str]) -> str:
    """What `roots` says of the process or its nearest ancestor there; else empty."""
    for _ in range(_MOST_ANCESTORS):
        if pid in roots:
            return roots[pid]
        try:
            stat = (_PROC / str(pid) / "stat").read_text()
        except OSError:
            return ""
        match = re.match(r".*\) \S (\d+)", stat, re.DOTALL)
        pid = int(match[1]) if match else 0
        if pid <= 1:
            return ""
    return ""
