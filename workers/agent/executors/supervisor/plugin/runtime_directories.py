"""Directories under /run that exist while a task runs, like systemd's `RuntimeDirectory=`.

A task's user may own part of the path, so symbolic links are never followed. Runs inside
supervisord.
"""

import contextlib
import os
import secrets
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from swarmd.system.trees import remove_entry
from workers.agent.executors.supervisor.messages import ProgramSettings
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue

_OPEN_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_PARENT_MODE: Final = 0o755


class RuntimeDirectories:
    """Tracks which tasks use each directory, because replicas and their replacements share one."""

    def __init__(self, deletions: WorkQueue) -> None:
        self._deletions = deletions
        self._in_use: dict[str, list[Path]] = {}
        self._created: set[Path] = set()

    def acquire(self, settings: ProgramSettings) -> None:
        """Create a task's directories and give them to its user, or raise OSError."""
        for path in sorted(map(Path, settings.runtime_directories)):
            self._in_use.setdefault(settings.id, []).append(path)
            if not os.path.lexists(path):
                self._created.add(path)
            try:
                with _open_directory(path, create=True) as directory:
                    os.fchown(directory, settings.uid, settings.gid)
                    os.fchmod(directory, settings.runtime_directory_mode)
            except OSError as error:
                raise OSError(f"runtime directory {path}: {error.strerror}") from error

    def release(self, task_id: str) -> None:
        """Remove the directories that no other task uses, except those that existed before."""
        if not self._in_use.pop(task_id, None):
            return
        in_use = {path for paths in self._in_use.values() for path in paths}
        parents = {parent for path in in_use for parent in path.parents}
        for path in sorted(self._created - in_use - parents):  # A parent includes its children.
            self._created.remove(path)
            discard_tree(path, self._deletions)


def discard_tree(path: Path, deletions: WorkQueue) -> int:
    """Free a directory's name now, and queue its deletion. Return the queue's ticket.

    The directory is on a tmpfs, so renaming it does not block. A task controls the duration of the
    deletion.
    """
    aside = f".deleted-{secrets.token_hex(8)}"
    try:
        with _open_directory(path.parent, create=False) as parent:
            os.rename(path.name, aside, src_dir_fd=parent, dst_dir_fd=parent)
    except OSError:
        return 0
    return deletions.submit(partial(_delete, path.parent, aside))


def _delete(directory: Path, name: str) -> None:
    with contextlib.suppress(OSError), _open_directory(directory, create=False) as parent:
        remove_entry(parent, name)


@contextlib.contextmanager
def _open_directory(path: Path, *, create: bool) -> Iterator[int]:
    with contextlib.ExitStack() as stack:
        directory = os.open("/", _OPEN_FLAGS)
        stack.callback(os.close, directory)
        for name in path.parts[1:]:
            is_new = create and _make_directory(name, directory)
            directory = os.open(name, _OPEN_FLAGS, dir_fd=directory)
            stack.callback(os.close, directory)
            if is_new:
                os.fchmod(directory, _PARENT_MODE)  # regardless of supervisord's umask
        yield directory


def _make_directory(name: str, parent: int) -> bool:
    try:
        os.mkdir(name, _PARENT_MODE, dir_fd=parent)
    except FileExistsError:
        return False
    return True
