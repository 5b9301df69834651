"""Map IP addresses to the local tasks that send DNS queries.

The agent registers each task while preparing it, and the DNS server looks it up. Service discovery
cannot be used for this: a task may send queries before the node receives an update. The record is
stored in the task's directory and deleted with it. Each address is a symlink to the record:

    worker/names/10.20.0.7      a container, by the source address of its queries
    worker/names/127.83.4.9     a host process, by its dedicated loopback name server address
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
"""The range reserved for the name server addresses of host processes."""
_ADDRESS_COUNT: Final = 1 << 16
_RECORD_FILE: Final = "asks.json"


@dataclass(frozen=True, slots=True)
class DnsClient:
    """A task's stack name, if any, and its network IDs in search order."""

    stack: str = ""
    networks: Sequence[str] = ()
    is_internal: bool = False
    """All of the task's networks are internal, so its queries must not be forwarded."""


class DnsClients:
    """The directory of address symlinks. All operations are fast."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()

    def register(self, task_dir: Path, client: DnsClient, addresses: Sequence[str]) -> None:
        """Register a task's addresses, replacing any previous owner. May raise OSError."""
        target = self._write_record(task_dir, client)
        with self._lock:
            for address in addresses:
                self._link(address, target)

    def register_process(self, task_dir: Path, client: DnsClient) -> str:
        """Register a host process and return its stable name server address. May raise OSError."""
        target = self._write_record(task_dir, client)
        first = zlib.crc32(task_dir.name.encode())
        with self._lock:
            for step in range(_ADDRESS_COUNT):
                high, low = divmod((first + step) % _ADDRESS_COUNT, 256)
                address = f"127.83.{high}.{low}"
                link = self._directory / address
                if not link.exists() or str(link.readlink()) == target:
                    self._link(address, target)
                    return address
        raise OSError(f"{self._directory}: no address is free")

    def find(self, address: str) -> DnsClient | None:
        """Return the client registered for an address, or None."""
        try:
            with open(f"{self._directory}/{address}", "rb", buffering=0) as file:  # noqa: PTH123 - hot path
                record = json.loads(file.read())
            networks = [str(network) for network in record["networks"]]
            return DnsClient(str(record["stack"]), networks, bool(record.get("is_internal")))
        except (OSError, ValueError, KeyError, TypeError):
            return None

    def any_registered(self) -> bool:
        """Return whether any registered task still exists."""
        return any(link.exists() for link in self._directory.glob("*"))

    def _write_record(self, task_dir: Path, client: DnsClient) -> str:
        for directory in (self._directory, task_dir):
            directory.mkdir(mode=PRIVATE_DIR, parents=True, exist_ok=True)
        path = task_dir / _RECORD_FILE
        swap_file(path, json.dumps(asdict(client)).encode())
        return os.path.relpath(path, self._directory)

    def _link(self, address: str, target: str) -> None:
        temporary = self._directory / ".new"
        temporary.unlink(missing_ok=True)
        temporary.symlink_to(target)
        temporary.replace(self._directory / address)
