"""Record when this node's DNS server last sent the address of each local task to a client.

The time is that of an empty file on the node's tmpfs, which the agent creates before the task
starts. The server only touches it, which needs no free space. Without the file, nothing is known.
"""

import contextlib
import os
from typing import Final

from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import write_file

_FILE: Final = "resolved-v1"


class DnsAnswers:
    """The files of this node's tasks."""

    def __init__(self, state_dir: StateDir) -> None:
        self._tasks = state_dir.volatile.tasks

    def track(self, task_id: str) -> None:
        """Begin to record the answers for a task, unless an earlier run of it has."""
        path = self._tasks / task_id / _FILE
        with contextlib.suppress(OSError):
            if not path.exists():
                write_file(path, b"")
                os.utime(path, (0, 0))

    def record(self, task_id: str) -> None:
        with contextlib.suppress(OSError):
            os.utime(f"{self._tasks}/{task_id}/{_FILE}")

    def last_sent_at(self, task_id: str) -> float | None:
        """Return the Unix time of the last answer, 0 if there was none, or None if not known."""
        try:
            return (self._tasks / task_id / _FILE).stat().st_mtime
        except OSError:
            return None
