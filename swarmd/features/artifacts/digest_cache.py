"""Remember the digests of local artifacts by the metadata of their files, as Git's index does.

A write sets a file's change time, which no program can restore. It keeps that time only within one
tick of the file system's clock, so a digest is stored only if its files were read at least a tick
after they were listed. No time is compared with the system's clock, which may have been set.

Each line of the cache is a digest and a hash of that digest and its fingerprint, so a damaged line
matches nothing. Concurrent commands may lose each other's lines. No function raises OSError.
"""

import contextlib
import hashlib
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import psutil

from swarmd.state import locations
from swarmd.state.state_dir import PRIVATE_DIR, swap_file
from swarmd.system.files import trusted_paths

TICK_SECONDS: Final = 0.05
"""Longer than the resolution of reliable timestamps, which is at most 10 ms."""
_MAX_LINES: Final = 256
_DIGEST_CHARS: Final = 64
_LINE_BYTES: Final = 2 * (_DIGEST_CHARS + 1)
# Others may lack change times, as FAT does, or report outdated ones, as NFS does.
_LOCAL_FILE_SYSTEMS: Final = frozenset(
    {"apfs", "bcachefs", "btrfs", "ext3", "ext4", "f2fs", "overlay", "tmpfs", "xfs", "zfs"}
)


def has_reliable_times(files: Iterable[Path]) -> bool:
    """Return whether the file systems of these resolved paths record each change at once."""
    with contextlib.suppress(OSError):
        types = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
        return all(
            next((types[path] for path in (file, *file.parents) if path in types), "")
            in _LOCAL_FILE_SYSTEMS
            and file.stat().st_ctime_ns % 10**9  # Small inodes have room only for seconds.
            for file in files
        )
    return False


def look_up(fingerprint: str) -> str:
    """Return the digest of the files that had this fingerprint, or ""."""
    return next((line[:_DIGEST_CHARS] for line in _read() if _matches(line, fingerprint)), "")


def remember(fingerprint: str, digest: str) -> None:
    """Store a digest. If the cache is full, it replaces the oldest one."""
    _write([_format(fingerprint, digest), *_read()])


def forget(fingerprint: str) -> None:
    _write([line for line in _read() if not _matches(line, fingerprint)])


def _format(fingerprint: str, digest: str) -> str:
    return f"{digest} {hashlib.sha256(f'{fingerprint} {digest}'.encode()).hexdigest()}"


def _matches(line: str, fingerprint: str) -> bool:
    return line == _format(fingerprint, line[:_DIGEST_CHARS])


def _find_file() -> Path:
    """Return the path, or raise OSError if another user controls it, as under `sudo -E`."""
    path = Path(locations.cache_directory(), "digests-v1")
    if not (path.is_absolute() and trusted_paths.is_protected(str(path))):
        raise PermissionError(path)
    return path


def _read() -> list[str]:
    with contextlib.suppress(OSError):
        path = _find_file()
        if path.is_file() and path.stat().st_uid == os.geteuid():
            with path.open("rb") as file:
                return file.read(_MAX_LINES * _LINE_BYTES).decode("ascii", "ignore").splitlines()
    return []


def _write(lines: list[str]) -> None:
    with contextlib.suppress(OSError):
        path = _find_file()
        for directory in (path.parent.parent, path.parent):  # but not a missing home
            directory.mkdir(PRIVATE_DIR, exist_ok=True)
        swap_file(path, "".join(f"{line}\n" for line in lines[:_MAX_LINES]).encode())
