"""The small files that a task needs in order to start, such as its port and its resolv.conf.

They are written to the node's tmpfs, so that a start does not depend on the disk. A copy follows on
disk, for the next boot, unless the disk fails. Only the files that a start after a boot does not
write again are synced.
"""

import contextlib
import os
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from swarmd.state.state_dir import PRIVATE_DIR, PRIVATE_FILE, StateDir, swap_file
from swarmd.system.files.flushing import flush
from swarmd.system.trees import remove_tree

T = TypeVar("T")
_SHUTDOWN_MARK: Final = "shut-down-v1"
_DISK_THREAD: Final = ThreadPoolExecutor(1, thread_name_prefix="disk")
DISK_EXECUTOR: Final[ContextVar[Executor]] = ContextVar("disk", default=_DISK_THREAD)
"""Replaced in the simulation, which has no threads."""


def on_disk(call: Callable[[], T]) -> Future[T]:
    """Run a call after all earlier ones, in a thread that a stalled disk may block."""
    return DISK_EXECUTOR.get().submit(call)


class TaskDirs:
    """The two directories of each task on this node."""

    def __init__(self, state_dir: StateDir) -> None:
        self.disk = state_dir
        self.volatile = state_dir.volatile

    def write_both(self, write: Callable[[StateDir], object]) -> None:
        """Call `write` for the tmpfs now, and for the disk later. May raise OSError."""
        if self.volatile != self.disk:
            with contextlib.suppress(RuntimeError):  # Out of threads: a later call starts one.
                on_disk(partial(write, self.disk))
        write(self.volatile)

    def write(self, task_id: str, name: str, data: bytes, mode: int = PRIVATE_FILE) -> Path:
        """Write one of a task's files and return its path. May raise OSError."""
        self.write_both(lambda root: write_file(root.tasks / task_id / name, data, mode))
        return self.volatile.tasks / task_id / name

    def keep(self, task_id: str, name: str) -> None:
        """Sync the copy of a file that `write` has written, in the background."""
        path = self.disk.tasks / task_id / name
        with contextlib.suppress(RuntimeError):  # Out of threads.
            on_disk(partial(flush, path, path.parent, self.disk.tasks, seconds=0))

    def find(self, task_id: str, name: str) -> Path:
        """Return the path of a task's file, which may be from an earlier boot or release."""
        path = self.volatile.tasks / task_id / name
        return path if os.path.exists(path) else self.disk.tasks / task_id / name  # noqa: PTH110

    def take_shutdown_mark(self, task_id: str) -> float:
        """Delete the file of `mark_shutdown`, and return its Unix time, or 0 if there is none."""
        path = self.disk.tasks / task_id / _SHUTDOWN_MARK
        try:
            marked_at = path.stat().st_mtime
            path.unlink()  # If it returns after a power cut, the file of outages shows that.
        except OSError:
            return 0.0
        return marked_at

    def task_ids(self) -> set[str]:
        """Return the tasks that have a directory."""
        ids: set[str] = set()
        for root in (self.volatile, self.disk):
            with contextlib.suppress(OSError):
                ids.update(os.listdir(root.tasks))  # noqa: PTH208
        return ids

    def remove(self, task_id: str) -> Future[bool]:
        """Delete both of a task's directories, after any pending copies."""
        self.remove_volatile(task_id)
        return on_disk(partial(remove_tree, self.disk.tasks / task_id))

    def remove_volatile(self, task_id: str) -> None:
        if self.volatile != self.disk:
            remove_tree(self.volatile.tasks / task_id)


def mark_shutdown(*directories: Path) -> None:
    """Record in tasks' directories on the disk that `swarmd stop --tasks` is stopping them."""
    for directory in directories:
        with contextlib.suppress(OSError):  # A full disk must not prevent the stop.
            write_file(directory / _SHUTDOWN_MARK, b"")
    flush(*directories, *{directory.parent for directory in directories})


def write_file(path: Path, data: bytes, mode: int = PRIVATE_FILE) -> None:
    """Replace a file in a task's directory, creating the directory, without a sync."""
    path.parent.mkdir(PRIVATE_DIR, exist_ok=True)
    swap_file(path, data, mode)
