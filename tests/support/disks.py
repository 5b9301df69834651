"""Small tmpfs mounts for disk-full tests.

with tmpfs_mounts() as mount:
    disk = mount("size=100m")
    ballast = fill(disk)    # the disk is full until this file is deleted
"""

import contextlib
import errno
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest


@contextlib.contextmanager
def tmpfs_mounts() -> Iterator[Callable[[str], Path]]:
    """Yield a function that mounts a tmpfs or skips the test. Unmount everything on exit."""
    with contextlib.ExitStack() as cleanup:

        def tmpfs(options: str) -> Path:
            if os.getuid() != 0:
                pytest.skip("mounting a tmpfs requires root")
            mount_point = Path(tempfile.mkdtemp(prefix="swd"))  # Unix socket paths must be short
            cleanup.callback(mount_point.rmdir)
            command = ["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(mount_point)]
            result = subprocess.run(command, capture_output=True, text=True, check=False)
            if result.returncode:
                pytest.skip(f"a tmpfs cannot be mounted here: {result.stderr.strip()}")
            cleanup.callback(subprocess.run, ["umount", "--lazy", str(mount_point)], check=True)
            return mount_point

        yield tmpfs


def says_full(text: str) -> bool:
    """Return whether a message reports a full disk. The wording depends on which write failed."""
    return "No space left on device" in text or "the disk is full" in text


def fill(disk: Path, keep_free: int = 0) -> Path:
    """Create or extend a file until `keep_free` bytes are free, allowing for concurrent writers."""
    ballast = disk / "ballast"
    with ballast.open("ab") as file:
        while (free := os.statvfs(disk).f_bavail * os.statvfs(disk).f_frsize - keep_free) > 0:
            try:
                os.posix_fallocate(file.fileno(), ballast.stat().st_size, free)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            else:
                break
    return ballast
