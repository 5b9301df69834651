"""Small file systems for disk-full tests.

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


@contextlib.contextmanager
def loop_disk(directory: Path, size: int) -> Iterator[Path]:
    """Mount a new ext4 file system in the directory. Unlike a tmpfs, it does not use memory."""
    image, mount_point = directory / "disk.img", directory / "disk"
    mount_point.mkdir()
    subprocess.run(["mkfs.ext4", "-q", image, f"{size >> 10}k"], check=True)
    if subprocess.run(["mount", "-o", "loop", image, mount_point], check=False).returncode:
        pytest.skip("a loop device cannot be mounted here")
    try:
        yield mount_point
    finally:
        subprocess.run(["umount", "--lazy", mount_point], check=True)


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
