"""Data directories on disk. Every function blocks, and may raise OSError.

A file next to a directory marks it as unfit for tasks: SLOT.stale after its replica has
moved, and SLOT.partial while it is received or deleted. These hold without a manager, and after the
cluster is restored from an older backup. The directory itself may be a mount point or a link.
"""

import contextlib
import errno
import os
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from swarmd.api.protos.data_pb2 import DataCopy, DataStamp
from swarmd.rules.runtime import data_stamps, replica_data
from swarmd.state.artifact_dirs import ArtifactDirs, make_traversable
from swarmd.state.state_dir import (
    PRIVATE_DIR,
    PRIVATE_FILE,
    fsync_path,
    make_directory,
    remove_file,
    replace_file,
)
from swarmd.system.files.flushing import flush
from swarmd.system.trees import remove_tree
from workers.agent.data.stamp_files import StampFiles

_LOST_AND_FOUND: Final = "lost+found"
_MAX_HOSTNAME_BYTES: Final = 255


class Obstacle(NamedTuple):
    """Why no task may use a directory."""

    text: str
    """Completes "the data …"."""
    is_loss: bool = False
    """Whether the files are gone, so that any that appear may be an incomplete restore."""


class Directory:
    """The data directory of one replica, which need not exist."""

    def __init__(self, dirs: ArtifactDirs, replica: str) -> None:
        service, slot = replica_data.split(replica)
        self.replica = replica
        self.path = dirs.data / service / str(slot)
        self.stale = self.path.with_suffix(".stale")
        self.partial = self.path.with_suffix(".partial")
        self.stamps = StampFiles(self.path.with_suffix(".json"), dirs.data_stamps / replica)
        self._dirs = dirs
        self._mount = dirs.data_mounts / replica

    def has_data(self) -> bool:
        return not self.partial.exists() and self._has_entries()

    def is_new(self) -> bool:
        """Return whether the directory is as `create` has left it."""
        is_own = self.path.exists() and self.path.stat().st_uid == os.getuid()
        return is_own and not self._has_entries()

    def obstacle(self, expected: DataStamp | None = None) -> Obstacle | None:
        """Check the directory against its markers, its stamps and the cluster's stamp."""
        if self.partial.exists():
            return Obstacle("is being copied or deleted")
        if self.stale.exists():
            host = self.stale.read_bytes()[:_MAX_HOSTNAME_BYTES].decode(errors="replace")
            return Obstacle(f"has moved to {host} and is stale" if host else "is stale")
        if not self._has_entries() and (mount := self._recorded_mount()) and not mount.is_mount():
            return Obstacle(f"needs {mount}, which is not mounted")
        loss = self._find_loss(expected)
        return Obstacle(loss, is_loss=True) if loss else None

    def _find_loss(self, expected: DataStamp | None) -> str:
        remembered, found = self.stamps.remembered(), self.stamps.found() or DataStamp()
        for stamp in filter(None, (remembered, expected, found if found.id else None)):
            if not self.path.is_dir():
                return "is missing"
            is_replaced = found.generation > max(stamp.generation, 1)  # as by --empty
            if stamp.filled and not is_replaced and not self._has_entries():
                return "has been emptied"
            if text := data_stamps.mismatch(found, stamp):
                return text
        return ""

    def record_state(self, used_at: int = 0) -> None:
        """Give an intact directory its first stamp, and record its files and its last use."""
        with self.stamps.lock:
            if self.path.is_dir() and not self.obstacle():
                found = self.stamps.found()
                stamp = found or DataStamp(id=uuid.uuid4().hex, generation=1)
                is_filled = stamp.filled or self._has_entries()
                if not found or is_filled != stamp.filled:
                    self._flush()
                stamp.used_at, stamp.filled = max(stamp.used_at, used_at), is_filled
                self.stamps.write(stamp)

    def _flush(self) -> None:
        """Sync the directory before its stamps change, because it may be on another disk."""
        flush(self.path, self.path.resolve().parent)

    def describe(self) -> DataCopy | None:
        """Return the entry for the node's report, if there is or was any data."""
        with self.stamps.lock:
            stamp, has_data = self.stamps.latest(), self.has_data()
            if not has_data and (self.partial.exists() or not stamp.id):
                return None
            is_missing = not has_data and (stamp.filled or not self.path.is_dir())
            return DataCopy(stale=self.stale.exists(), stamp=stamp, missing=is_missing)

    def activate(self, stamp: DataStamp) -> None:
        """Make this the current copy, unless a later generation has already done so."""
        with self.stamps.lock:
            if not data_stamps.supersedes(own := self.stamps.latest(), stamp):
                stamp.used_at, stamp.filled = own.used_at, stamp.filled or own.filled
                self.stamps.write(stamp)
                self.unmark(self.stale)

    def mark_stale(self, current: DataStamp, host: str) -> None:
        """Record that the current copy is elsewhere, unless this one is newer."""
        with self.stamps.lock:
            copy = self.describe()  # Nobody would remove the mark of one that is not listed.
            if copy and not data_stamps.supersedes(copy.stamp, current) and self.path.exists():
                self.mark(self.stale)
                with contextlib.suppress(OSError):
                    self.stale.write_bytes(host.encode())
                    flush(self.stale)

    def rename(self, target: "Directory") -> None:
        """Give the directory an unused name. A crash leaves the other name marked as missing."""
        with self.stamps.lock, target.stamps.lock:
            self.record_state()
            make_traversable(target.path.parent)
            target.unmark(target.stale)
            target.stamps.write(stamp := self.stamps.latest())
            if target.stamps.found() != stamp:
                raise OSError(errno.ENOSPC, "its disk is full or read-only")
            try:
                self.path.rename(target.path)
            except OSError:
                target.stamps.remove()
                raise
            fsync_path(target.path.parent)
            target.record_mount()
            self._forget()

    def record_mount(self) -> None:
        """Remember a separate disk, so that the replica does not start empty without it."""
        path = self.path.resolve()
        mount = next(filter(Path.is_mount, (path, *path.parents)))
        separate = None if self._mount.is_relative_to(mount) else mount
        with contextlib.suppress(OSError):  # A task must start even if the state's disk is full.
            if separate != self._recorded_mount():
                remove_file(self._mount)
                if separate:
                    make_directory(self._mount.parent)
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
        self._flush()
        self.record_mount()
        self.stamps.remove()
        self.unmark(self.stale)

    def mark(self, marker: Path) -> None:
        if self.path.exists():
            marker.touch(PRIVATE_FILE)
            fsync_path(marker.parent)

    def unmark(self, marker: Path) -> None:
        remove_file(marker)

    def remove(self) -> None:
        with contextlib.suppress(OSError):  # Deleting must also work on a full disk.
            self.mark(self.partial)
        if not remove_tree(self.path.resolve(), of_task=True) and self._has_entries():
            raise OSError(errno.ENOTEMPTY, "some files are left; check for mounts, and try again")
        self._flush()
        self._forget()

    def _forget(self) -> None:
        self.stamps.remove()
        self.unmark(self.stale)
        self.unmark(self.partial)
        self.record_mount()
        with contextlib.suppress(OSError):  # It has other slots, or is a link or a mount point.
            self.path.parent.rmdir()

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
    """Yield the node's directories, including empty and missing ones."""
    names = {path.name for path in dirs.data_stamps.glob("*")}
    if dirs.data.is_dir():
        dirs.check_owner()
        names.update(f"{path.parent.name}.{path.stem}" for path in dirs.data.glob("*/*"))
    return (Directory(dirs, name) for name in sorted(filter(replica_data.is_name, names)))
