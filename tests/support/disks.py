"""Small disks, which a test can fill: each a tmpfs of its own.

with mounting() as mount:
    place = mount("size=100m")
    ballast = fill(place)                  # no room is left, until it is unlinked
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
    """A function that mounts one with these options until the block ends, or skips the test."""
    with contextlib.ExitStack() as mounted:

        def tmpfs(options: str) -> Path:
            if os.getuid() != 0:
                pytest.skip("only root may mount a small tmpfs")
            place = Path(tempfile.mkdtemp(prefix="swd"))  # short: unix sockets live below it
            mounted.callback(place.rmdir)
            command = ["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(place)]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.returncode:
                pytest.skip(f"a tmpfs cannot be mounted here: {done.stderr.strip()}")
            mounted.callback(subprocess.run, ["umount", "--lazy", str(place)], check=True)
            return place

        yield tmpfs


def fill(disk: Path, keep_free: int = 0) -> Path:
    """Take all room, or all but some, with one file; others may take some meanwhile."""
    ballast = disk / "ballast"
    with ballast.open("wb") as file:
        while (free := os.statvfs(disk).f_bavail * os.statvfs(disk).f_frsize - keep_free) > 0:
            try:
                os.posix_fallocate(file.fileno(), 0, free)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            else:
                break
    return ballast
