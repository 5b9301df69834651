"""Allocate free ports for host processes with `swarmd.port=auto`.

The range is below both the kernel's ephemeral ports and the ports that managers assign to services.
Each port is recorded in its task's directory, so the allocation survives agent restarts and ends
when the directory is removed.
"""

import contextlib
import socket
import threading
from collections.abc import Callable
from functools import cached_property
from random import Random
from typing import Final

from swarmd.state.task_dirs import TaskDirs
from workers.agent.executors.errors import TemporaryError

PORT_RANGE: Final = range(20_000, 30_000)
_PORT_FILE: Final = "port"
_MAX_ATTEMPTS: Final = 200


class PortAllocator:
    """The ports of this node's tasks. Only the first call reads the disk."""

    def __init__(
        self,
        dirs: TaskDirs,
        rng: Random,
        ports: range = PORT_RANGE,
        probe: Callable[[int], bool] | None = None,
    ) -> None:
        self._dirs = dirs
        self._rng = rng
        self._ports = ports
        self._is_free = probe or is_free
        self._lock = threading.Lock()

    @cached_property
    def _allocated(self) -> dict[str, int]:
        allocated = {}
        for task_id in self._dirs.task_ids():
            with contextlib.suppress(OSError, ValueError):
                allocated[task_id] = int(self._dirs.find(task_id, _PORT_FILE).read_text())
        return allocated

    def get(self, task_id: str) -> int:
        """Return a task's port, or 0 if it has none."""
        with self._lock:
            return self._allocated.get(task_id, 0)

    def allocate(self, task_id: str) -> int:
        """Return or allocate the task's port. Raise TemporaryError if none is free."""
        with self._lock:
            if existing := self._allocated.get(task_id):
                return existing
            allocated = set(self._allocated.values())
            for _ in range(_MAX_ATTEMPTS):
                port = self._rng.choice(self._ports)
                if port not in allocated and self._is_free(port):
                    self._allocated[task_id] = port
                    with contextlib.suppress(OSError):  # Only the next agent needs the file.
                        self._dirs.write(task_id, _PORT_FILE, str(port).encode())
                        # After a boot without a manager, other nodes still use this port.
                        self._dirs.keep(task_id, _PORT_FILE)
                    return port
        raise TemporaryError(f"ports: no free port in the range {self._ports[0]}-{self._ports[-1]}")

    def release(self, task_id: str) -> None:
        """Release the port of a removed task."""
        with self._lock:
            self._allocated.pop(task_id, None)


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
