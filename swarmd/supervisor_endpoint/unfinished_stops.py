"""Record the stops that a boot undoes: `stop all`, and an unfinished `restart` or `update`.

supervisorctl restarts a program with a stop and a separate start, but a stop by name lasts through
a boot. A client's stops therefore count only once it has received the result of all of them, and
only until a start is refused. The file lists the tasks of the other stops.
"""

import contextlib
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from swarmd.state.state_dir import make_directory, remove_file, replace_file
from swarmd.supervisor_endpoint.cluster import Cluster
from swarmd.system.files.flushing import STALL_SECONDS


@dataclass(slots=True)
class ClientStops:
    """The stops of one connection."""

    task_ids: set[str] = field(default_factory=set)
    pending: int = 0


class UnfinishedStops:
    def __init__(self, cluster: Cluster, stack: str) -> None:
        self._cluster = cluster
        self._path = cluster.state_dir.stack_units / f"{stack}.stops-v1"
        self._saved = cluster.as_node(partial(_read, self._path))
        self._task_ids = set(self._saved)
        self._is_saving = False

    def __contains__(self, task_id: str) -> bool:
        return task_id in self._task_ids

    def add(self, task_ids: Iterable[str]) -> None:
        self._task_ids.update(filter(None, task_ids))

    def discard(self, task_ids: Iterable[str]) -> None:
        self._task_ids.difference_update(task_ids)

    def clear(self) -> None:
        self._task_ids.clear()

    def save(self) -> None:
        """Store any changes. If the disk fails or stalls, a later call tries again."""
        if self._task_ids != self._saved and not self._is_saving:
            self._is_saving = True
            with contextlib.suppress(OSError):
                self._cluster.as_node(partial(self._write, set(self._task_ids)), STALL_SECONDS)

    def _write(self, task_ids: set[str]) -> None:
        try:
            if task_ids:
                make_directory(self._path.parent)
                replace_file(self._path, "\n".join(sorted(task_ids)).encode())
            else:
                remove_file(self._path)
            self._saved = task_ids
        finally:
            self._is_saving = False


def _read(path: Path) -> set[str]:
    try:
        return set(path.read_text(errors="replace").split())
    except OSError:
        return set()
