"""Who asks for names: the tasks of this node, by the address from which, or at which, they ask.

The agent notes each task that it prepares, and the server of names looks it up: managers tell of
tasks once they are healthy, and a task asks long before. The note is in the task's own directory,
and goes with it; a link leads there from each address.

    worker/names/10.20.0.7      a container, by the address that it asks from
    worker/names/127.83.4.9     a host process, by a loopback address of its own that it asks at
"""

import json
import os
import threading
import zlib
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from swarmd.state.state_dir import PRIVATE_DIR, swap_file

LOOPBACK: Final = "127.83.0.0/16"
"""Host processes ask there; no other program has any of these."""
_NUMBERS: Final = 1 << 16
_NOTE: Final = "asks.json"


@dataclass(frozen=True, slots=True)
class DnsClient:
    """Its stack, or nothing, and the ids of its networks, in the order in which names go."""

    stack: str = ""
    networks: Sequence[str] = ()


class DnsClients:
    """The links in one directory; every call is short."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()

    def register(self, task: Path, asker: DnsClient, addresses: Sequence[str]) -> None:
        """`task` is its directory. Whoever had an address before has it no more; raises OSError."""
        target = self._written(task, asker)
        with self._lock:
            for address in addresses:
                self._link(address, target)

    def register_process(self, task: Path, asker: DnsClient) -> str:
        """The address at which this host process asks, the same each time; raises OSError."""
        target = self._written(task, asker)
        first = zlib.crc32(task.name.encode())
        with self._lock:
            for step in range(_NUMBERS):
                high, low = divmod((first + step) % _NUMBERS, 256)
                address = f"127.83.{high}.{low}"
                link = self._directory / address
                if not link.exists() or str(link.readlink()) == target:
                    self._link(address, target)
                    return address
        raise OSError(f"{self._directory}: no address is free")

    def find(self, address: str) -> DnsClient | None:
        """Who that is; None for a stranger."""
        try:
            with open(f"{self._directory}/{address}", "rb", buffering=0) as note:  # noqa: PTH123  asked for each name
                known = json.loads(note.read())
            return DnsClient(str(known["stack"]), [str(one) for one in known["networks"]])
        except (OSError, ValueError, KeyError, TypeError):
            return None

    def _written(self, task: Path, asker: DnsClient) -> str:
        for directory in (self._directory, task):
            directory.mkdir(mode=PRIVATE_DIR, parents=True, exist_ok=True)
        note = task / _NOTE
        swap_file(note, json.dumps(asdict(asker)).encode())
        return os.path.relpath(note, self._directory)

    def _link(self, address: str, target: str) -> None:
        fresh = self._directory / ".new"
        fresh.unlink(missing_ok=True)
        fresh.symlink_to(target)
        fresh.replace(self._directory / address)
