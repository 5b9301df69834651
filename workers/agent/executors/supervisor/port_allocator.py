"""Allocate free ports for host processes with `swarmd.port=auto`.

The range is below both the kernel's ephemeral ports and the ports that managers assign to services.
Each port is recorded in its task's directory, so the allocation survives agent restarts and ends
when the directory is removed.
"""

import contextlib
import socket
import threading
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import Final

from swarmd.state.state_dir import PRIVATE_DIR
from workers.agent.executors.errors import TemporaryError

PORT_RANGE: Final = range(20_000, 30_000)
_PORT_FILE: Final = "port"
_MAX_ATTEMPTS: Final = 200


class PortAllocator:
    """The ports of the tasks under `tasks_dir`. Methods may block on disk I/O."""

    def __init__(self, tasks_dir: Path, rng: Random, ports: range = PORT_RANGE) -> None:
        self._tasks_dir = tasks_dir
        self._rng = rng
        self._ports = ports
        self._lock = threading.Lock()
        self._allocated: dict[str, int] | None = None

    def get(self, directory: Path) -> int:
        """Return the port recorded in a task directory, or 0 if there is none."""
        with contextlib.suppress(OSError, ValueError):
            return int((directory / _PORT_FILE).read_text())
        return 0

    def allocate(self, directory: Path) -> int:
        """Return or allocate the task's port. Raise TemporaryError if none is free."""
        with self._lock:
            if existing := self.get(directory):
                return existing
            allocated = self._allocated_ports()
            for _ in range(_MAX_ATTEMPTS):
                port = self._rng.choice(self._ports)
                if port not in allocated and is_free(port):
                    directory.mkdir(mode=PRIVATE_DIR, parents=True, exist_ok=True)
                    (directory / _PORT_FILE).write_text(str(port))
                    assert self._allocated is not None
                    self._allocated[directory.name] = port
                    return port
        raise TemporaryError(
            f"ports: no free port in the range {self._ports[0]}-{self._ports[-1]} on this node"
        )

    def _allocated_ports(self) -> Iterable[int]:
        if self._allocated is None:
            files = self._tasks_dir.glob(f"*/{_PORT_FILE}")
            self._allocated = {file.parent.name: self.get(file.parent) for file in files}
        return set(self._allocated.values())

    def release(self, directory: Path) -> None:
        """Release the port of a removed task."""
        with self._lock:
            if self._allocated:
                self._allocated.pop(directory.name, None)


def is_free(port: int) -> bool:
    """Return whether the port can be bound for both TCP and UDP."""
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as probe:
            if kind == socket.SOCK_STREAM:  # Treat a port in TIME_WAIT as free.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("", port))
            except OSError:
                return False
    return True
