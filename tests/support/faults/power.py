"""Disks that lose their unsynced writes, as in a power cut.

A disk is an image that its user mounts with `mount -o loop`. To cut the power, call `cut`,
unmount the disk, and call `wait_until_released`.
"""

import fcntl
import functools
import os
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from tests.support.host import cgroups
from tests.support.nodes.cluster import wait

_SHUTDOWN: Final = 0x8004587D  # EXT4_IOC_SHUTDOWN and XFS_IOC_GOINGDOWN
_IMAGE_BYTES: Final = 4 << 30  # The file is sparse.


class Kind(NamedTuple):
    file_system: str
    flag: int


KINDS: Final = {
    "ext4-lost": Kind("ext4", 2),
    "xfs-empty": Kind("xfs", 1),
    "ext4-empty": Kind("ext4", 1),
    "xfs-lost": Kind("xfs", 2),
}
"""With `lost`, no unsynced change survives. With `empty`, new names do, but not their contents."""


@dataclass(frozen=True)
class Disk:
    image: Path
    kind: str

    def format(self) -> None:
        with self.image.open("xb") as file:
            file.truncate(_IMAGE_BYTES)
        subprocess.run([f"mkfs.{KINDS[self.kind].file_system}", "-q", self.image], check=True)

    def stop(self, mount_point: Path) -> None:
        """Stop the file system. The same call would stop any other, so check which one it is."""
        descriptor = os.open(mount_point, os.O_RDONLY | os.O_DIRECTORY)
        try:
            device = os.fstat(descriptor).st_dev
            if not self._is_behind(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}")):
                raise ValueError(f"{mount_point} is not on a loop device of {self.image}")
            fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", KINDS[self.kind].flag))
        finally:
            os.close(descriptor)

    def wait_until_released(self) -> None:
        """Wait for the end of the last mount. A new one would share its stopped file system."""
        devices = Path("/sys/block")
        wait(lambda: not any(map(self._is_behind, devices.glob("loop*"))), "a free image", 60)

    def _is_behind(self, device: Path) -> bool:
        try:
            return (device / "loop/backing_file").read_text() == f"{self.image.resolve()}\n"
        except OSError:
            return False


def cut(cgroup: Path, disks: Mapping[Path, Disk]) -> None:
    """Stop the disks at their mount points, and kill the processes. None of them sees an error."""
    (cgroup / "cgroup.freeze").write_text("1")
    wait(lambda: "frozen 1" in (cgroup / "cgroup.events").read_text(), "frozen processes", 60)
    for mount_point, disk in disks.items():
        disk.stop(mount_point)
    assert cgroups.kill([cgroup]), "requires cgroup.kill"


@functools.cache
def unmet_requirement() -> str:
    """Return why this process cannot mount every kind of disk, if it cannot."""
    if os.geteuid():
        return "requires root"
    for name, kind in {kind.file_system: name for name, kind in KINDS.items()}.items():
        if not shutil.which(f"mkfs.{name}"):
            return f"not installed: mkfs.{name}"
        with tempfile.TemporaryDirectory() as directory:
            (disk := Disk(Path(directory, "image"), kind)).format()
            command = ["unshare", "--mount", "mount", "-o", "loop", disk.image, directory]
            if subprocess.run(command, capture_output=True, check=False).returncode:
                return f"requires loop devices and {name} for its power cuts"
    return ""
