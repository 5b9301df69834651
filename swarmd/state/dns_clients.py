"""Map IP addresses to the local tasks that send DNS queries.

The agent registers each task while preparing it, and the DNS server looks it up. Service discovery
cannot be used for this: a task may send queries before the node receives an update. The record is
stored in the task's directory and deleted with it. Each address is a symlink to the record, which
`remove_stale_links` deletes afterward:

    worker/names/10.20.0.7      a container, by the source address of its queries
    worker/names/127.83.4.9     a host process, by its dedicated loopback name server address
"""

import contextlib
import json
import threading
import zlib
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from swarmd.state.dns_answers import DnsAnswers
from swarmd.state.state_dir import PRIVATE_DIR, StateDir
from swarmd.state.task_dirs import TaskDirs, write_file

LOOPBACK: Final = "127.83.0.0/16"
"""The range reserved for the name server addresses of host processes."""
DOCKER_RESOLVER: Final = "127.0.0.11"
"""The name server address that Docker gives to containers."""
_ADDRESS_COUNT: Final = 1 << 16
_RECORD_FILE: Final = "asks.json"
_LOCK: Final = threading.Lock()  # An address can pass from one executor's task to another's.


@dataclass(frozen=True, slots=True)
class DnsClient:
    """A task's stack name, if any, and its network IDs in search order."""

    stack: str = ""
    networks: Sequence[str] = ()
    is_internal: bool = False
    """All of the task's networks are internal, so its queries must not leave them."""
    servers: Sequence[str] = ()
    """The servers for external names, if they are not those of the host."""
    names: Sequence[str] = ()
    """A standalone container's name and short ID, which the engine chooses after its attachment."""


class DnsClients:
    """The address symlinks on the node's tmpfs, and their copies on disk."""

    def __init__(self, state_dir: StateDir, *, reads_disk: bool = True) -> None:
        self.answers = DnsAnswers(state_dir)
        self._dirs = TaskDirs(state_dir)
        roots = dict.fromkeys((self._dirs.volatile, state_dir))
        self._directories = [root.dns_clients for root in roots][: None if reads_disk else 1]
        self._saved: dict[str, str] = {}  # After a boot, a task has only its copy on disk.
        for directory in self._directories[1:]:
            with contextlib.suppress(OSError):
                links = filter(Path.exists, directory.glob("127.*"))
                self._saved = {link.name: str(link.readlink()) for link in links}

    def register(self, task_dir: Path, client: DnsClient, addresses: Sequence[str]) -> None:
        """Register a task's addresses, replacing any previous owner. May raise OSError."""
        with _LOCK:
            self._register(task_dir.name, client, addresses)

    def register_process(self, task_dir: Path, client: DnsClient) -> str:
        """Register a host process and return its stable name server address. May raise OSError."""
        first, target = zlib.crc32(task_dir.name.encode()), _target(task_dir.name)
        with _LOCK:
            for step in range(_ADDRESS_COUNT):
                high, low = divmod((first + step) % _ADDRESS_COUNT, 256)
                address = f"127.83.{high}.{low}"
                link = self._directories[0] / address
                owner = str(link.readlink()) if link.exists() else self._saved.get(address, target)
                if owner == target:
                    self._register(task_dir.name, client, [address])
                    return address
        raise OSError(f"{self._directories[0]}: no address is free")

    def find(self, address: str) -> DnsClient | None:
        """Return the client registered for an address, or None."""
        for directory in self._directories:
            with (
                contextlib.suppress(OSError, ValueError, KeyError, TypeError),
                open(f"{directory}/{address}", "rb", buffering=0) as file,  # noqa: PTH123 - hot path
            ):
                record = json.loads(file.read())
                networks = [str(network) for network in record["networks"]]
                servers = tuple(map(str, record.get("servers", ())))
                names = tuple(map(str, record.get("names", ())))
                is_internal = bool(record.get("is_internal"))
                return DnsClient(str(record["stack"]), networks, is_internal, servers, names)
        return None

    def any_registered(self) -> bool:
        """Return whether any registered task still exists."""
        return any(link.exists() for directory in self._directories for link in directory.glob("*"))

    def any_running(self) -> bool:
        """Return whether any process has the resolver files of one of this node's tasks mounted."""
        directories = [f"/tasks/{task_id}/".encode() for task_id in self._dirs.task_ids()]
        for path in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                mounts = (path / "mountinfo").read_bytes()
                if any(directory in mounts for directory in directories):
                    return True
        return False

    def _register(self, task_id: str, client: DnsClient, addresses: Sequence[str]) -> None:
        def write(root: StateDir) -> None:
            write_file(root.tasks / task_id / _RECORD_FILE, json.dumps(asdict(client)).encode())
            root.dns_clients.mkdir(mode=PRIVATE_DIR, exist_ok=True)
            for address in addresses:
                temporary = root.dns_clients / ".new"
                temporary.unlink(missing_ok=True)
                temporary.symlink_to(_target(task_id))
                temporary.replace(root.dns_clients / address)

        self._dirs.write_both(write)


def remove_stale_links(dirs: TaskDirs) -> None:
    """Delete the addresses of tasks that no longer exist. Blocks."""

    def sweep(root: StateDir) -> None:
        # The copies on disk have their own thread, and a stalled disk must not hold the lock.
        lock = _LOCK if root == dirs.volatile else contextlib.nullcontext()
        for link in root.dns_clients.iterdir():
            with lock:
                if not link.exists():
                    link.unlink(missing_ok=True)

    with contextlib.suppress(OSError):  # The next call tries again.
        dirs.write_both(sweep)


def _target(task_id: str) -> str:
    return f"../../tasks/{task_id}/{_RECORD_FILE}"
