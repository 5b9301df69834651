"""Find listening sockets by reading /proc."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.features.task_usage import UsageReader
from swarmd.system.network.proc_sockets import bound_sockets, open_descriptors

_PROC: Final = Path("/proc")
ANY_ADDRESS: Final = "0.0.0.0"  # noqa: S104  not used for binding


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
    descriptor: str = field(default="", compare=False)
    """For a task's listener, a path in /proc that refers to it."""

    def is_held(self) -> bool:
        """Return whether the descriptor is still open. This costs one system call."""
        try:
            return os.readlink(self.descriptor) == f"socket:[{self.inode}]"  # noqa: PTH115
        except OSError:
            return False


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
    except OSError:
        return None
    files: dict[str, str] = {}
    for pid in reversed(pids):  # Prefer the first process, which usually outlasts its workers.
        with contextlib.suppress(OSError):
            files |= {target: path for path, target in open_descriptors(pid)}
    if not any(target.startswith("socket:") for target in files):
        return [] if files else None
    return [
        replace(listener, descriptor=path)
        for protocol in ("tcp", "udp")
        for listener in list_listeners(protocol, str(task.status.container.pid))
        if (path := files.get(f"socket:[{listener.inode}]"))
    ]


def _ephemeral_ports() -> range:
    first, last = (_PROC / "sys/net/ipv4/ip_local_port_range").read_text().split()
    return range(int(first), int(last) + 1)
