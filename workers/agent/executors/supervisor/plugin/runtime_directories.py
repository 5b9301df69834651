"""Directories under /run that exist while a task runs, like systemd's `RuntimeDirectory=`.

A task's user may own part of the path, so symbolic links are never followed. Runs inside
supervisord.
"""

import errno
import os
import secrets
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from swarmd.system.files.trusted_paths import is_protected, open_directory
from swarmd.system.trees import remove_entry
from workers.agent.executors.supervisor.messages import ProgramSettings
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue

_DELAY_SECONDS: Final = 0.1  # The deleting child must not compete with the task's restart.


class Deletions:
    """Deletes directories in a queue's thread. One that fails is tried again after a later one."""

    def __init__(self, queue: WorkQueue, warn: Callable[[str], None], *, of_task: bool) -> None:
        self.queue = queue
        self._warn = warn
        self._of_task = of_task
        self._failed: deque[Path] = deque()

    def discard(self, path: Path) -> int:
        """Free a directory's name now, and queue its deletion. Return the queue's ticket.

        The directory is on a tmpfs, so renaming it does not block.
        """
        aside = path.with_name(f".deleted-{secrets.token_hex(8)}")
        try:
            with open_directory(str(path.parent), create=False) as parent:
                os.rename(path.name, aside.name, src_dir_fd=parent, dst_dir_fd=parent)
        except OSError:
            return 0
        due = time.monotonic() + (_DELAY_SECONDS if self._of_task else 0.0)
        return self.queue.submit(partial(self._run, path, aside, due))

    def _run(self, path: Path, aside: Path, due: float) -> None:
        time.sleep(max(0.0, due - time.monotonic()))
        if error := self._delete(aside):
            self._warn(f"cannot delete {path}, which is now {aside}: {error.strerror}")
            return
        while self._failed and not self._delete(self._failed.popleft()):
            pass

    def _delete(self, path: Path) -> OSError | None:
        try:
            with open_directory(str(path.parent), create=False) as parent:
                remove_entry(parent, path.name, of_task=self._of_task)
        except FileNotFoundError as error:
            if os.path.lexists(path):  # An upgrade has removed the interpreter.
                return error
        except OSError as error:
            self._failed.append(path)
            return error
        return None


class RuntimeDirectories:
    """Tracks which tasks use each directory, because replicas and their replacements share one."""

    def __init__(self, deletions: Deletions) -> None:
        self._deletions = deletions
        self._in_use: dict[str, list[Path]] = {}
        self._created: set[Path] = set()
        self._owners: dict[Path, int] = {}

    def acquire(self, settings: ProgramSettings) -> None:
        """Create a task's directories and give them to its user, or raise OSError."""
        for path in sorted(map(Path, settings.runtime_directories)):
            self._in_use.setdefault(settings.id, []).append(path)
            if not os.path.lexists(path):
                self._created.add(path)
            try:
                with open_directory(str(path), create=True) as directory:
                    self._give(directory, path, settings)
            except OSError as error:
                raise OSError(f"runtime directory {path}: {error.strerror}") from error

    def keep(self, holder: str, path: str) -> None:
        """Keep the directories above a path until `holder` is released like a task."""
        self._in_use[holder] = [Path(path)]

    def release(self, task_id: str) -> None:
        """Remove the directories that no other task uses, except those that existed before."""
        if not self._in_use.pop(task_id, None):
            return
        in_use = {path for paths in self._in_use.values() for path in paths}
        parents = {parent for path in in_use for parent in path.parents}
        for path in sorted(self._created - in_use - parents):  # A parent includes its children.
            self._created.remove(path)
            self._owners.pop(path, None)
            self._deletions.discard(path)

    def _give(self, directory: int, path: Path, settings: ProgramSettings) -> None:
        """Change the owner, unless a parent's owner may have moved another user's files here."""
        owner = os.fstat(directory).st_uid
        if owner not in (settings.uid, self._owners.get(path)) and not is_protected(str(path)):
            with os.scandir(directory) as entries:
                if any(entries):
                    raise OSError(
                        errno.EPERM,
                        f"it has files of user {owner}, and another user can change its path;"
                        f" delete it, or run chown {settings.uid} on it",
                    )
        os.fchown(directory, settings.uid, settings.gid)
        os.fchmod(directory, settings.runtime_directory_mode)
        self._owners[path] = settings.uid
