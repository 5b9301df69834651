"""The dynamic ports that this node has assigned to host processes.

The agent records them before a process starts, and the DNS server redirects the task's address
and service port to them. Service discovery alone is not enough: it adds a task too late for its
first clients, and removes it too early for its last.
"""

import contextlib
import json
import threading
from collections.abc import Mapping
from pathlib import Path

from swarmd.state.state_dir import swap_file

PortMappings = Mapping[tuple[str, int], int]
"""Maps a task's address and its service's target port to the port it listens on."""


class DynamicPorts:
    """The file that stores the mappings of each task. All operations are fast."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()

    def record(self, task_id: str, mappings: PortMappings) -> None:
        """Record a task's mappings, replacing any previous owner. May raise OSError."""
        with self._lock:
            others = {
                other_id: {key: port for key, port in ports.items() if key not in mappings}
                for other_id, ports in self._read().items()
            }
            self._write(others | {task_id: mappings})

    def remove(self, task_id: str) -> None:
        """Remove a task's mappings. May raise OSError."""
        with self._lock:
            by_task = self._read()
            if by_task.pop(task_id, None) is not None:
                self._write(by_task)

    @property
    def all(self) -> PortMappings:
        """The mappings of all tasks on this host."""
        return {key: port for ports in self._read().values() for key, port in ports.items()}

    def _read(self) -> dict[str, PortMappings]:
        """Read the file, ignoring errors: service discovery covers most connections."""
        by_task: dict[str, PortMappings] = {}
        with contextlib.suppress(OSError, ValueError, TypeError, AttributeError):
            for task_id, ports in json.loads(self._path.read_bytes()).items():
                by_task[task_id] = {(address, target): port for address, target, port in ports}
        return by_task

    def _write(self, by_task: Mapping[str, PortMappings]) -> None:
        records = {
            task_id: [[*key, port] for key, port in ports.items()]
            for task_id, ports in by_task.items()
        }
        swap_file(self._path, json.dumps(records).encode())
