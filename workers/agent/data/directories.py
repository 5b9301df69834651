"""Data directories on disk. Every function blocks, and may raise OSError.

An empty file next to a directory marks it as unfit for tasks: SLOT.stale after its replica has
moved, and SLOT.partial while it is received or deleted. These hold without a manager, and after the
cluster is restored from an older backup. The directory itself may be a mount point or a link.
"""

import contextlib
import errno
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmd.api.runtime import replica_data
from swarmd.state.artifact_dirs import ArtifactDirs, make_traversable
from swarmd.state.state_dir import PRIVATE_DIR, PRIVATE_FILE, fsync_path, replace_file
from swarmd.system.trees import remove_tree

_LOST_AND_FOUND: Final = "lost+found"


class Directory:
    """The data directory of one replica, which need not exist."""

    def __init__(self, dirs: ArtifactDirs, replica: str) -> None:
        service, slot = replica_data.split(replica)
        self.replica = replica
        self.path = dirs.data / service / str(slot)
        self.stale = self.path.with_suffix(".stale")
        self.partial = self.path.with_suffix(".partial")
        self._dirs = dirs
        self._mount = dirs.data_mounts / replica

    def has_data(self) -> bool:
        return not self.partial.exists() and self._has_entries()

    def is_new(self) -> bool:
        """Return whether the directory is as `create` has left it."""
        is_own = self.path.exists() and self.path.stat().st_uid == os.getuid()
        return is_own and not self._has_entries()

    def why_unusable(self) -> str:
        """Return why no task may use the directory, or ""."""
        if self.partial.exists():
            return f"{self.path} is being copied or deleted"
        if self.stale.exists():
            return (
                f"{self.path} is stale, because {self.replica} was moved to another node; find the"
                f" data with `swarmctl data ls`, then run `swarmctl data move --no-copy"
                f" {self.replica} NODE`"
            )
        if not self._has_entries() and (mount := self._recorded_mount()) and not mount.is_mount():
            return (
                f"the data of {self.replica} is on {mount}, which is not mounted: mount it, or to"
                " start without it, stop the service and run `swarmctl data move --empty"
                f" {self.replica} NODE`"
            )
        return ""

    def record_mount(self) -> None:
        """Remember a separate disk, so that the replica does not start empty without it."""
        path = self.path.resolve()
        mount = next(filter(Path.is_mount, (path, *path.parents)))
        separate = None if self._mount.is_relative_to(mount) else mount
        with contextlib.suppress(OSError):  # A task must start even if the state's disk is full.
            if separate != self._recorded_mount():
                self._mount.unlink(missing_ok=True)
                if separate:
                    self._mount.parent.mkdir(PRIVATE_DIR, exist_ok=True)
                    replace_file(self._mount, os.fsencode(separate))

    def _recorded_mount(self) -> Path | None:
        return Path(os.fsdecode(self._mount.read_bytes())) if self._mount.exists() else None

    def free_bytes(self) -> int:
        usage = os.statvfs(next(filter(Path.exists, (self.path, *self.path.parents))))
        return usage.f_bavail * usage.f_frsize

    def create(self) -> None:
        """Provide an empty directory that only the node can enter. It must not have data."""
        self.discard_partial()
        self._dirs.make()
        make_traversable(self.path.parent)
        self.path.resolve().mkdir(PRIVATE_DIR, exist_ok=True)
        os.chown(self.path, os.getuid(), os.getgid())
        self.path.chmod(PRIVATE_DIR)
        self.record_mount()
        self.unmark(self.stale)

    def mark(self, marker: Path) -> None:
        if self.path.exists():
            marker.touch(PRIVATE_FILE)
            fsync_path(marker.parent)

    def unmark(self, marker: Path) -> None:
        if marker.exists():
            marker.unlink()
            fsync_path(marker.parent)

    def remove(self) -> None:
        with contextlib.suppress(OSError):  # Deleting must also work on a full disk.
            self.mark(self.partial)
        if not remove_tree(self.path.resolve(), of_task=True) and self._has_entries():
            raise OSError(errno.ENOTEMPTY, "some files are left; check for mounts, and try again")
        self.unmark(self.stale)
        self.unmark(self.partial)
        self.record_mount()

    def discard_partial(self) -> None:
        if self.partial.exists():
            self.remove()

    def _has_entries(self) -> bool:
        try:
            with os.scandir(self.path) as entries:
                return any(entry.name != _LOST_AND_FOUND for entry in entries)
        except (FileNotFoundError, NotADirectoryError):
            return False
        except PermissionError:
            return True


def find(dirs: ArtifactDirs) -> Iterator[Directory]:
    """Yield the node's directories, including empty ones."""
    if dirs.data.is_dir():
        dirs.check_owner()
        for path in sorted(dirs.data.glob("*/*")):
            if replica_data.is_name(replica := f"{path.parent.name}.{path.name}"):
                yield Directory(dirs, replica)
