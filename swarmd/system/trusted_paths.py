"""Open a path from a spec without following a link that another user controls.

The module also runs inside supervisord, usually as root, and must use only the standard library.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Collection
from typing import Final

_MAX_LINKS: Final = 40
_DIRECTORY_MODE: Final = 0o755
_LOOKUP: Final = os.O_PATH | os.O_NOFOLLOW


class UnsafePathError(OSError):
    """A path leads through an untrusted link, or to a special file."""


def open_parent(
    path: str, groups: Collection[int], *, create: bool, owner: int = 0
) -> tuple[int, str]:
    """Return a descriptor of the file's directory and the file's name, or raise OSError.

    `groups` are those of the task's user. Links must belong to an administrator or to `owner`.
    With `create`, missing directories are created.
    """
    remaining, links = _components(path), 0
    directory = os.open("/", _LOOKUP)
    try:
        while remaining:
            name = remaining.pop()
            target = _read_link(directory, name, owner, groups)
            if target is not None:
                links += 1
                if links > _MAX_LINKS:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
                remaining += _components(target)
                name = "/" if target.startswith("/") else "."
            elif not remaining:
                return os.dup(directory), name
            elif create:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(name, _DIRECTORY_MODE, dir_fd=directory)
            parent, directory = directory, os.open(name, _LOOKUP | os.O_DIRECTORY, dir_fd=directory)
            os.close(parent)
        raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
    finally:
        os.close(directory)


def open_to_read(path: str, groups: Collection[int]) -> int:
    """Open a regular file for reading, or raise OSError.

    The links of the file's owner are followed too, because that user can read it anyway.
    """
    with contextlib.ExitStack() as stack:
        owner = os.stat(path).st_uid  # noqa: PTH116 - Path would drop a trailing slash
        directory, name = open_parent(path, groups, create=False, owner=owner)
        stack.callback(os.close, directory)
        # O_PATH neither blocks on a FIFO nor activates a device.
        file = os.open(name, _LOOKUP, dir_fd=directory)
        stack.callback(os.close, file)
        info = os.fstat(file)
        if stat.S_ISDIR(info.st_mode):
            raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
        if not stat.S_ISREG(info.st_mode):
            raise UnsafePathError(errno.EINVAL, "it is not a regular file")
        if info.st_uid != owner:
            raise UnsafePathError(errno.EAGAIN, "it was replaced while it was being opened")
        parent = os.fstat(directory)
        is_private = _is_trusted(parent, owner) and not _is_shared(parent, groups)
        if not is_private and not _is_only_name(info, directory, name):
            raise UnsafePathError(errno.EMLINK, "it is a hard link that another user controls")
        return os.open(f"/proc/self/fd/{file}", os.O_RDONLY)


def _is_only_name(file: os.stat_result, directory: int, name: str) -> bool:
    """Return whether the file has no other name, also if this one was removed after the open."""
    current = os.stat(name, dir_fd=directory, follow_symlinks=False)
    return os.path.samestat(file, current) and file.st_nlink == current.st_nlink == 1


def _components(path: str) -> list[str]:
    """Return the names in a path, last first."""
    return [name for name in reversed(path.split("/")) if name not in ("", ".")]


def _read_link(directory: int, name: str, owner: int, groups: Collection[int]) -> str | None:
    """Return the target of a trusted symbolic link, or None if the name is not a link."""
    try:
        descriptor = os.open(name, _LOOKUP, dir_fd=directory)
    except FileNotFoundError:
        return None
    try:
        link, parent = os.fstat(descriptor), os.fstat(directory)
        if not stat.S_ISLNK(link.st_mode):
            return None
        # Any user who can rename a link controls it too.
        if (
            not (_is_trusted(link, owner) and _is_trusted(parent, owner))
            or link.st_nlink != 1
            or (_is_shared(parent, groups) and not parent.st_mode & stat.S_ISVTX)
        ):
            reason = f"{name} is a symbolic link that another user controls"
            raise UnsafePathError(errno.EPERM, reason)
        return os.readlink("", dir_fd=descriptor)
    finally:
        os.close(descriptor)


def _is_trusted(info: os.stat_result, owner: int) -> bool:
    return info.st_uid in (0, os.geteuid(), owner)


def _is_shared(directory: os.stat_result, groups: Collection[int]) -> bool:
    in_group = directory.st_gid != 0 and directory.st_gid in groups
    return bool(directory.st_mode & (stat.S_IWOTH | (stat.S_IWGRP if in_group else 0)))
