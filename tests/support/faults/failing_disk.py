"""Make one file system fail for one node's processes.

    disk = FailingDisk(directory, mount_point)
    node.environment |= disk.environment
    disk.fail(errno.EIO)                   # until disk.fail(0)

The kernel cannot do this reversibly: it refuses to remount a file system read-only while files are
open for writing. A preloaded library therefore fails the C library's calls.
"""

import struct
import subprocess
from pathlib import Path

STALL = -1
"""Block every sync, as a device does that no longer completes requests."""
_SOURCE = Path(__file__).with_name("failing_disk.c")


class FailingDisk:
    """The switch for a file system, which initially works."""

    def __init__(self, directory: Path, mount_point: Path) -> None:
        library = directory / "failing_disk.so"
        command = ["cc", "-O1", "-shared", "-fPIC", "-o", library, _SOURCE, "-ldl"]
        subprocess.run(command, check=True, timeout=60)
        self._device = mount_point.stat().st_dev
        self._file = directory / "failing_disk"
        self._file.write_bytes(bytes(16))
        self.environment = {"LD_PRELOAD": str(library), "FAILING_DISK_FILE": str(self._file)}

    def fail(self, error: int) -> None:
        """Set the errno of every change, or STALL."""
        with self._file.open("r+b") as file:
            file.write(struct.pack("qq", self._device, error))
