"""The directories for artifacts and for the data of replicas.

Only its owner can enter the state directory, so a root node keeps the files of its tasks next to
it, in STATE_DIR-apps. The tasks of any other node run as its own user, and use STATE_DIR/apps.
"""

import os
import stat
from pathlib import Path
from typing import Final

from swarmd.state.state_dir import StateDir, make_directory
from swarmd.system.files import trusted_paths
from swarmd.system.files.flushing import flush
from swarmd.system.trees import remove_tree

RECORD_SUFFIX: Final = ".json"
_TRAVERSE_MODE: Final = 0o711
_OTHERS_WRITE: Final = 0o022


class ArtifactDirs:
    """The paths of one node. They are created on first use."""

    def __init__(self, state_dir: StateDir) -> None:
        state = Path(os.path.abspath(state_dir.root))  # noqa: PTH100 - must not resolve links
        self.root = state / "apps" if os.getuid() else Path(f"{state}-apps")
        self.archives = self.root / "archives"
        self.releases = self.root / "releases"
        self.current = self.root / "current"
        self.writable = self.root / "writable"
        self.data = self.root / "data"
        self.data_mounts = state / "worker" / "data-mounts-v1"
        """For each data directory on a separate disk, a file with the disk's mount point."""
        self.data_stamps = state / "worker" / "data-stamps"
        """A copy of each data directory's stamp, which outlasts the loss of its disk."""
        self.uploads = state / "uploads" / "v1"
        """A manager's uploads, named after their digests. The last component is the format."""

    def record(self, release_name: str) -> Path:
        """Return the file that marks a release as complete."""
        return self.releases / f"{release_name}{RECORD_SUFFIX}"

    def make(self) -> None:
        """Create the directories for tasks. Raise OSError if another user could control them."""
        make_traversable(self.root)
        self.check_owner()
        make_directory(self.archives)
        make_traversable(self.releases)
        make_traversable(self.data)

    def check_owner(self) -> None:
        """Raise OSError unless the root, which may be a link, exists and belongs to this user."""
        parent = self.root.parent.resolve()  # Its owner controls the state directory anyway.
        path = trusted_paths.resolve(str(parent / self.root.name), owner=parent.stat().st_uid)
        link, target = self.root.lstat(), os.lstat(path)
        if {link.st_uid, target.st_uid} != {os.getuid()} or target.st_mode & _OTHERS_WRITE:
            raise PermissionError(
                "it must belong to the node's user and be writable only by it: correct that with"
                " chown and chmod, but without -R, because its contents belong to the programs"
            )

    def remove_artifacts(self) -> None:
        """Delete all uploads and cached artifacts, but not the data of replicas."""
        remove_tree(self.uploads.parent)
        try:
            self.check_owner()
        except OSError:
            return
        for directory in (self.current, self.archives, self.releases, self.writable):
            remove_tree(directory)
        flush(self.root)


def make_traversable(directory: Path) -> None:
    """Create a directory that all users can pass through but not list, unless it exists."""
    if directory.is_dir():  # On a stalled disk, mkdir blocks even then.
        return
    try:
        directory.mkdir(mode=_TRAVERSE_MODE)
    except FileExistsError:
        if not stat.S_ISDIR(directory.stat().st_mode):
            raise
    else:
        directory.chmod(_TRAVERSE_MODE)  # regardless of the umask
        flush(directory, directory.parent)
