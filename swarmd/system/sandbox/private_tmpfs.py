"""Measure and resize the tmpfs mounts that a process does not share with the host."""

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from swarmd.system.sandbox import namespaces

INODE_BYTES: Final = 1024
"""The kernel memory of a file, even an empty one."""
_MOUNT: Final = re.compile(rb"^\d+ \d+ (\d+):(\d+) / (\S+) rw\b.* - tmpfs ", re.MULTILINE)
_DEVICE: Final = re.compile(rb"^\d+ \d+ (\d+):(\d+) ", re.MULTILINE)
_ESCAPE: Final = re.compile(rb"\\([0-7]{3})")


class Space(NamedTuple):
    """The content of a file system, including deleted files that are still open."""

    data_bytes: int
    files: int
    free_bytes: int
    free_files: int

    @property
    def memory_bytes(self) -> int:
        return self.data_bytes + max(0, self.files - 1) * INODE_BYTES


class Tmpfs(NamedTuple):
    """A writable mount in the namespace of a process. Methods block, and raise OSError."""

    pid: int
    path: str
    device: int

    def measure(self) -> Space:
        with self._open() as root:
            info = os.fstatvfs(root)
        used, free = (info.f_blocks - info.f_bfree) * info.f_frsize, info.f_bfree * info.f_frsize
        return Space(used, info.f_files - info.f_ffree, free, info.f_ffree)

    def resize(self, options: str) -> None:
        with self._open() as root:
            namespaces.reconfigure(root, options)

    @contextlib.contextmanager
    def _open(self) -> Iterator[int]:
        """Open the root briefly: a descriptor would keep the files of a task that has exited."""
        root = os.open(f"/proc/{self.pid}/root{self.path}", os.O_PATH | os.O_NOFOLLOW)
        try:
            if os.fstat(root).st_dev != self.device:
                raise OSError(f"{self.path} was replaced")
            yield root
        finally:
            os.close(root)


class Finder:
    """Lists the mounts of several processes at one time. Methods block."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = proc
        self._host_devices = set(_DEVICE.findall((proc / "self/mountinfo").read_bytes()))

    def find(self, pid: int) -> list[Tmpfs]:
        """Return none if the process has exited, or controls its mounts in a user namespace."""
        try:
            if not (self._proc / f"{pid}/ns/user").samefile(self._proc / "self/ns/user"):
                return []
            text = (self._proc / f"{pid}/mountinfo").read_bytes()
        except OSError:
            return []
        paths = {
            os.makedev(int(major), int(minor)): _ESCAPE.sub(lambda m: bytes([int(m[1], 8)]), path)
            for major, minor, path in reversed(_MOUNT.findall(text))
            if (major, minor) not in self._host_devices
        }
        return [Tmpfs(pid, os.fsdecode(path), device) for device, path in paths.items()]
