"""The ports that this node chose for its host processes, by where others ask for them.

The agent notes them before a process starts, and the server of names leads there who asks at the
process's own address and its service's port. Managers tell of a task once it runs, and no more once
it is to stop: too late for the first who come by its name, too soon for the last.
"""

import contextlib
import json
import threading
from collections.abc import Mapping
from pathlib import Path

from swarmd.state.state_dir import swap_file

PortMappings = Mapping[tuple[str, int], int]
"""The port at which a task listens, by its address and the port of its service."""


class DynamicPorts:
    """The notes in one file; every call is short."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()

    def record(self, task_id: str, chosen: PortMappings) -> None:
        """Whoever had one of the addresses before has it no more; raises OSError."""
        with self._lock:
            others = {
                one: {key: port for key, port in ports.items() if key not in chosen}
                for one, ports in self._read().items()
            }
            self._write(others | {task_id: chosen})

    def remove(self, task_id: str) -> None:
        """Raises OSError."""
        with self._lock:
            known = self._read()
            if known.pop(task_id, None) is not None:
                self._write(known)

    @property
    def all(self) -> PortMappings:
        """Of all tasks that are still on this host."""
        return {key: port for ports in self._read().values() for key, port in ports.items()}

    def _read(self) -> dict[str, PortMappings]:
        """Nothing where the file cannot be read: what managers tell is enough for most."""
        found: dict[str, PortMappings] = {}
        with contextlib.suppress(OSError, ValueError, TypeError, AttributeError):
            for task_id, ports in json.loads(self._path.read_bytes()).items():
                found[task_id] = {(address, asked): port for address, asked, port in ports}
        return found

    def _write(self, known: Mapping[str, PortMappings]) -> None:
        told = {one: [[*key, port] for key, port in ports.items()] for one, ports in known.items()}
        swap_file(self._path, json.dumps(told).encode())
