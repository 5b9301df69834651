"""The files of one release's stored data, and the readers that the script and the test share."""

import json
import lzma
import tarfile
from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, Self

from tests.support.nodes.cluster import RealNode, wait

DIRECTORY: Final = Path(__file__).with_name("releases")
PASSPHRASE: Final = "public passphrase for test data"
ADDRESS: Final = "198.18.0.2"
DOMAIN: Final = "shop.internal"
HOME: Final = Path("/var/lib/swarmd-stored-data")
"""The directory in which each release ran. Tests and the script have their own /var/lib."""
DUMP: Final = ("store", "dump", "--format=json", "--redact=false")

Objects = dict[str, dict[str, Any]]
"""Stored objects in protobuf's JSON format, by kind and ID."""
Run = Callable[..., str]
"""Runs a command that must succeed, and returns its output."""


@dataclass
class Record:
    """What a release reported about its own data."""

    state: Objects
    backup: Objects
    outputs: dict[str, str]
    """The line that each running program printed, by service name."""
    proxy_ca: str

    @classmethod
    def load(cls, version: str) -> Self:
        return cls(**json.loads(lzma.decompress(_record_path(version).read_bytes())))

    def save(self, version: str) -> None:
        text = json.dumps(asdict(self), indent=1, sort_keys=True)
        _record_path(version).write_bytes(lzma.compress(text.encode()))


def _record_path(version: str) -> Path:
    return DIRECTORY / version / "record.json.xz"


def backup_path(version: str) -> Path:
    return DIRECTORY / version / "cluster.backup"


def state_path(version: str) -> Path:
    """Return the archive of a root node's `state` and `state-apps`, its `project` and `site`."""
    return DIRECTORY / version / "state.tar.xz"


def list_files(version: str) -> list[str]:
    with tarfile.open(state_path(version)) as archive:
        return archive.getnames()


def is_since(version: str, first: str) -> bool:
    return [*map(int, version.split("."))] >= [*map(int, first.split("."))]


def parse_dump(text: str) -> Objects:
    objects: Objects = {}
    for row in map(json.loads, text.splitlines()):
        objects.setdefault(row["kind"], {})[row["object"]["id"]] = row["object"]
    return objects


def read_output(node: RealNode, ctl: Run, service_id: str, old_tasks: Collection[str] = ()) -> str:
    """Wait for a service's task other than `old_tasks`, and return the line that it prints."""
    (task_id,) = node.wait_running(service_id, 1, exclude=old_tasks)
    lines: list[str] = []

    def has_printed() -> bool:
        log = ctl("task", "logs", "--raw", task_id).splitlines()
        lines[:] = [line for line in log if line.startswith("sees ")]
        return bool(lines)

    wait(has_printed, f"the output of task {task_id}")
    return lines[-1]
