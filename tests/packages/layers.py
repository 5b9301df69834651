"""The files of a server, as an overlay on an image."""

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.support.faults import power


class Layer:
    """With a kind of `disk`, the changes are on one such disk, and the node's state on another."""

    def __init__(self, image: Path, tree: Path, disk: str) -> None:
        self._image = image
        self._tree = tree
        self._changes = Path(tempfile.mkdtemp(dir=tree.parent))
        places = {"root": self._changes, "state": tree / "var/lib/swarmd"} if disk else {}
        self._disks = {
            place: power.Disk(self._changes.with_suffix(f".{name}"), disk)
            for name, place in places.items()
        }
        for each in self._disks.values():
            each.format()

    def mount(self) -> None:
        self._mount_disk(self._changes)
        upper, work = self._changes / "upper", self._changes / "work"
        for directory in (self._tree, upper, work):
            directory.mkdir(0o755, exist_ok=True)
        options = f"lowerdir={self._image},upperdir={upper},workdir={work}"
        subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", self._tree], check=True)
        self._mount_disk(self._tree / "var/lib/swarmd")

    def unmount(self) -> None:
        places = [self._tree, self._changes] if self._disks else [self._tree]
        subprocess.run(["umount", "--lazy", *places], check=True)

    @contextlib.contextmanager
    def power_cut(self, cgroup: Path) -> Iterator[None]:
        """Lose the unsynced writes. The block must wait until the processes are gone."""
        if self._disks:
            power.cut(cgroup, self._disks)
        yield
        if self._disks:
            self.unmount()
            for disk in self._disks.values():
                disk.wait_until_released()
            self.mount()

    def _mount_disk(self, place: Path) -> None:
        if disk := self._disks.get(place):
            place.mkdir(exist_ok=True)
            subprocess.run(["mount", "-o", "loop", disk.image, place], check=True)
