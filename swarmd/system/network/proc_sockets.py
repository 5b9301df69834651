"""Read the open files and listening sockets of a process from /proc."""

import contextlib
import os
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

_WAITING_STATES: Final = {"tcp": "0A", "udp": "07"}  # listening; unconnected


class BoundSocket(NamedTuple):
    """A TCP socket that listens, or a UDP socket that is not connected."""

    address: str
    """An IP address. One that is mapped from IPv4 has its IPv4 form."""
    port: int
    inode: int
    backlog: int


def open_files(pid: int) -> Iterator[str]:
    """Yield the targets of a process's descriptors, or raise PermissionError."""
    return (target for _, target in open_descriptors(pid))


def open_descriptors(pid: int) -> Iterator[tuple[str, str]]:
    """Yield the path in /proc and the target of each descriptor, or raise PermissionError."""
    with (
        contextlib.suppress(FileNotFoundError, ProcessLookupError),  # The process has exited.
        os.scandir(f"/proc/{pid}/fd") as descriptors,
    ):
        for descriptor in descriptors:
            with contextlib.suppress(FileNotFoundError):  # It has closed this file.
                yield descriptor.path, str(Path(descriptor.path).readlink())


def bound_sockets(protocol: str, process: int | str) -> Iterator[BoundSocket]:
    """Yield the sockets in the network namespace of a PID or "self", starting with IPv4."""
    if protocol not in _WAITING_STATES:
        return
    for table, family in ((protocol, socket.AF_INET), (f"{protocol}6", socket.AF_INET6)):
        # The table is missing if IPv6 is disabled or the process has exited.
        with contextlib.suppress(OSError), Path(f"/proc/{process}/net/{table}").open() as rows:
            next(rows, None)
            for _, local, _, state, queues, _, _, _, _, inode, *_ in map(str.split, rows):
                if state == _WAITING_STATES[protocol]:
                    host, port = local.split(":")
                    backlog = int(queues.split(":")[1], 16)
                    yield BoundSocket(_parse_ip(family, host), int(port, 16), int(inode), backlog)
                elif protocol == "tcp":
                    break  # The kernel lists all listeners before any connections.


def _parse_ip(family: int, text: str) -> str:
    """Parse hexadecimal 32-bit words in host byte order."""
    words = (int(text[n : n + 8], 16) for n in range(0, len(text), 8))
    packed = b"".join(word.to_bytes(4, sys.byteorder) for word in words)
    return socket.inet_ntop(family, packed).removeprefix("::ffff:")
