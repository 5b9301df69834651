"""Open a log file at a path from a spec, without following a link that another user controls.

The module runs inside supervisord, usually as root, and must use only the standard library.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Collection
from typing import Final

_MAX_LINKS: Final = 40
_DIRECTORY_MODE: Final = 0o755
_FILE_MODE: Final = 0o644
_LOOKUP: Final = os.O_PATH | os.O_NOFOLLOW
# O_NONBLOCK keeps a FIFO from blocking the open.
_APPEND: Final = (
    os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY
)


def open_parent(path: str, groups: Collection[int]) -> tuple[int, str]:
    """Return a descriptor of the file's directory and the file's name, creating directories.

    `groups` are those of the task's user. Raise OSError if the path has an untrusted link.
    """
    remaining, links = _components(path), 0
    directory = os.open("/", _LOOKUP)
    try:
        while remaining:
            name = remaining.pop()
            target = _read_link(directory, name, groups)
            if target is None and not remaining:
                return os.dup(directory), name
            if target is None:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(name, _DIRECTORY_MODE, dir_fd=directory)
            else:
                links += 1
                if links > _MAX_LINKS:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
                remaining += _components(target)
                name = "/" if target.startswith("/") else "."
            parent, directory = directory, os.open(name, _LOOKUP | os.O_DIRECTORY, dir_fd=directory)
            os.close(parent)
        raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
    finally:
        os.close(directory)


def open_file(directory: int, name: str) -> int:
    """Open or create a regular file for appending, or raise OSError."""
    with contextlib.suppress(FileNotFoundError):  # Opening a device can have side effects.
        _check_file(os.stat(name, dir_fd=directory, follow_symlinks=False))
    descriptor = os.open(name, _APPEND, _FILE_MODE, dir_fd=directory)
    try:
        _check_file(os.fstat(descriptor))
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _check_file(info: os.stat_result) -> None:
    if not stat.S_ISREG(info.st_mode):
        raise OSError(errno.EINVAL, "it is not a regular file")
    if info.st_nlink > 1:
        raise OSError(errno.EMLINK, "it has more than one hard link")


def _components(path: str) -> list[str]:
    """Return the names in a path, last first."""
    return [name for name in reversed(path.split("/")) if name not in ("", ".")]


def _read_link(directory: int, name: str, groups: Collection[int]) -> str | None:
    """Return the target of a trusted symbolic link, or None if the name is not a link."""
    try:
        descriptor = os.open(name, _LOOKUP, dir_fd=directory)
    except FileNotFoundError:
        return None
    try:
        link = os.fstat(descriptor)
        if not stat.S_ISLNK(link.st_mode):
            return None
        if not _is_trusted(link, os.fstat(directory), groups):
            raise OSError(errno.EPERM, f"{name} is a symbolic link that another user controls")
        return os.readlink("", dir_fd=descriptor)
    finally:
        os.close(descriptor)


def _is_trusted(link: os.stat_result, directory: os.stat_result, groups: Collection[int]) -> bool:
    """Return whether an administrator put the link here. Whoever can rename it controls it too."""
    administrators = (0, os.geteuid())
    is_shared = directory.st_mode & stat.S_IWOTH or (
        directory.st_mode & stat.S_IWGRP and directory.st_gid and directory.st_gid in groups
    )
    return (
        link.st_uid in administrators
        and link.st_nlink == 1
        and directory.st_uid in administrators
        and not (is_shared and not directory.st_mode & stat.S_ISVTX)
    )
