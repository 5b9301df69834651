"""Record the stops that a boot undoes: `stop all`, and an unfinished `restart` or `update`.

supervisorctl restarts a program with a stop and a separate start, but a stop by name lasts through
a boot. A client's stops therefore count only once it has received the result of all of them, and
only until a start is refused. The file lists the tasks of the other stops.
"""

import contextlib
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from swarmd.state.state_dir import PRIVATE_DIR, remove_file, replace_file
from swarmd.supervisor_endpoint.cluster import Cluster

_SAVE_SECONDS: Final = 1.0  # most stops finish sooner, and need no write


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
        self._save_at = 0.0

    def __contains__(self, task_id: str) -> bool:
        return task_id in self._task_ids

    def add(self, task_ids: Iterable[str]) -> None:
        self._task_ids.update(filter(None, task_ids))

    def discard(self, task_ids: Iterable[str]) -> None:
        self._task_ids.difference_update(task_ids)

    def clear(self) -> None:
        self._task_ids.clear()

    def save(self, *, is_last: bool) -> None:
        """Store any changes, at most once a second unless this may be the last opportunity."""
        if self._task_ids == self._saved:
            self._save_at = 0.0
            return
        self._save_at = self._save_at or time.monotonic() + _SAVE_SECONDS
        if is_last or time.monotonic() >= self._save_at:
            self._save_at = 0.0
            with contextlib.suppress(OSError):  # the next pass tries again
                self._cluster.as_node(partial(_write, self._path, set(self._task_ids)))
                self._saved = set(self._task_ids)


def _read(path: Path) -> set[str]:
    try:
        return set(path.read_text(errors="replace").split())
    except OSError:
        return set()


def _write(path: Path, task_ids: set[str]) -> None:
    if not task_ids:
        return remove_file(path)
    path.parent.mkdir(PRIVATE_DIR, exist_ok=True)
    return replace_file(path, "\n".join(sorted(task_ids)).encode())
