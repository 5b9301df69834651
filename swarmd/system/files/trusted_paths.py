"""Resolve the paths that root opens on behalf of a task.

There is one rule: a link is followed only if no one but an administrator can change it or any
directory above it. The administrators are root and the node's user.

The module also runs in supervisord and between fork and exec, so it uses only the standard library.
"""

import contextlib
import errno
import grp
import os
import pwd
import stat
from collections.abc import Iterator
from typing import Final, Self

_MAX_LINKS: Final = 40
_DIRECTORY_MODE: Final = 0o755
_LOOKUP: Final = getattr(os, "O_PATH", os.O_RDONLY) | os.O_NOFOLLOW  # swarmctl imports this on BSD
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
# Ubuntu lets the syslog daemon's group write here. Its members still cannot create root's links.
_SYSTEM_LOGS: Final = "/var/log"


class UnsafePathError(OSError):
    """A path leads through an untrusted link, or to a special file."""


def open_parent(path: str, *, create: bool) -> tuple[int, str]:
    """Return an O_PATH descriptor of the file's directory and the file's name, or raise OSError.

    The file need not exist. Open it with O_NOFOLLOW, because it may have become a link since. With
    `create`, missing directories are created with mode 755.
    """
    with _Walk(path) as walk:
        name = walk.to_parent(create=create)
        return os.dup(walk.directory), name


@contextlib.contextmanager
def open_directory(path: str, *, create: bool) -> Iterator[int]:
    """Open a directory in order to change it, or raise OSError if its path is not canonical."""
    with _Walk(path) as walk:
        walk.follows_links = False
        name = walk.to_parent(create=create)
        if create:
            _make_directory(walk.directory, name)
        directory = os.open(name, _DIRECTORY, dir_fd=walk.directory)
    try:
        yield directory
    finally:
        os.close(directory)


def resolve(path: str, *, owner: int = 0) -> str:
    """Return the canonical form of a path whose last names may be missing, or raise OSError.

    `owner` counts as an administrator too.
    """
    with _Walk(path, owner) as walk:
        tail = walk.advance()
        return "/" + "/".join(walk.names + tail)


def look_up(path: str) -> tuple[str, bool]:
    """Like `resolve`, but also return whether the path exists."""
    with _Walk(path) as walk:
        tail = walk.advance()
        return "/" + "/".join(walk.names + tail), not tail or walk.entry is not None


def open_path(path: str) -> int:
    """Return an O_PATH descriptor of an existing file or directory, or raise OSError."""
    with _Walk(path) as walk:
        if walk.advance(enters_last=True):
            raise _error(errno.ENOENT)
        return os.dup(walk.directory)


def is_protected(path: str) -> bool:
    """Return whether only an administrator can create or replace any part of the path."""
    with contextlib.suppress(OSError), _Walk(path) as walk:
        walk.advance()
        return walk.protects(walk.entry)
    return False


def open_to_read(path: str) -> int:
    """Open a regular file for reading, or raise OSError.

    The links of the file's owner are followed too, because that user can read it anyway.
    """
    owner = os.stat(path).st_uid  # noqa: PTH116 - Path would drop a trailing slash
    with _Walk(path, owner) as walk, contextlib.ExitStack() as stack:
        name = walk.to_parent(create=False)
        # O_PATH neither blocks on a FIFO nor activates a device.
        file = os.open(name, _LOOKUP, dir_fd=walk.directory)
        stack.callback(os.close, file)
        info = os.fstat(file)
        if stat.S_ISDIR(info.st_mode):
            raise _error(errno.EISDIR)
        if not stat.S_ISREG(info.st_mode):
            raise UnsafePathError(errno.EINVAL, "it is not a regular file")
        if info.st_uid != owner:
            raise UnsafePathError(errno.EAGAIN, "it was replaced while it was being opened")
        if not walk.protects(None) and not is_only_name(info, walk.directory, name):
            raise UnsafePathError(errno.EMLINK, "it is a hard link that another user controls")
        return os.open(f"/proc/self/fd/{file}", os.O_RDONLY)


def is_only_name(file: os.stat_result, directory: int, name: str) -> bool:
    """Return whether an open file has no other name, also if this one was removed meanwhile."""
    current = os.stat(name, dir_fd=directory, follow_symlinks=False)
    return os.path.samestat(file, current) and file.st_nlink == current.st_nlink == 1


class _Walk:
    """Opens a path one name at a time, and tracks who can change the directories on the way."""

    def __init__(self, path: str, owner: int = 0) -> None:
        if not path.startswith("/"):
            path = f"{os.getcwd()}/{path}"  # noqa: PTH109 - avoids pathlib after fork
        self._administrators = (0, os.geteuid(), owner)
        self._remaining = _components(path)
        self._links = 0
        self.follows_links = True
        self._ancestors: list[os.stat_result] = []
        self.directory = os.open("/", _LOOKUP)
        self.names: list[str] = []
        """The canonical path of `directory`."""
        self.entry: os.stat_result | None = None
        """The status of the name at which the walk stopped, if it exists."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self.directory)

    def to_parent(self, *, create: bool) -> str:
        """Move to the directory of the last name, and return that name."""
        tail = self.advance(create=create)
        if len(tail) != 1:
            raise _error(errno.ENOENT if tail else errno.EISDIR)
        return tail[0]

    def advance(self, *, create: bool = False, enters_last: bool = False) -> list[str]:
        """Stop before the last name or the first missing one, and return the rest of the path.

        With `enters_last`, the last name becomes `directory`, even if it is a file.
        """
        while self._remaining:
            name = self._remaining.pop()
            if name == "..":  # The kernel's parent differs if the directory has been moved.
                self._restart(self.names[:-1])
                continue
            try:
                descriptor = os.open(name, _LOOKUP, dir_fd=self.directory)
            except FileNotFoundError:
                if not (create and self._remaining):
                    if ".." in self._remaining:
                        raise
                    self.entry = None
                    return [name, *reversed(self._remaining)]
                _make_directory(self.directory, name)
                descriptor = os.open(name, _LOOKUP, dir_fd=self.directory)
            try:
                self.entry = info = os.fstat(descriptor)
                if stat.S_ISLNK(info.st_mode):
                    self._follow(name, descriptor, info)
                elif not (self._remaining or enters_last):
                    return [name]
                elif not self._remaining or stat.S_ISDIR(info.st_mode):
                    self.directory, descriptor = descriptor, self.directory
                    self.names.append(name)
                    self._ancestors.append(info)
                else:
                    raise _error(errno.ENOTDIR)
            finally:
                os.close(descriptor)
        return []

    def protects(self, entry: os.stat_result | None) -> bool:
        """Return whether only administrators can replace an entry here, or create one if None."""
        path, children = "", [*self._ancestors, entry][1:]
        for name, directory, child in zip(self.names, self._ancestors, children, strict=True):
            path += f"/{name}"
            if directory.st_uid not in self._administrators:
                return False
            if self._is_shared(path, directory) and not (
                directory.st_mode & stat.S_ISVTX
                and child is not None
                and child.st_uid in self._administrators
                and (stat.S_ISDIR(child.st_mode) or child.st_nlink == 1)
            ):
                return False
        return True

    def _is_shared(self, path: str, directory: os.stat_result) -> bool:
        if directory.st_mode & stat.S_IWOTH:
            return True
        if not directory.st_mode & stat.S_IWGRP or path == _SYSTEM_LOGS:
            return False
        # With an ACL, the group's bits stand for every user and group that it names.
        return not _has_group_of_owner(directory) or _has_acl(path)

    def _follow(self, name: str, link: int, info: os.stat_result) -> None:
        if info.st_uid not in self._administrators or not self.protects(info):
            reason = f"{name} is a symbolic link that another user controls"
            raise UnsafePathError(errno.EPERM, reason)
        if not self.follows_links:
            raise UnsafePathError(errno.ELOOP, f"{name} is a symbolic link")
        self._links += 1
        if self._links > _MAX_LINKS:
            raise _error(errno.ELOOP)
        target = os.readlink("", dir_fd=link)
        self._remaining += _components(target)
        if target.startswith("/"):
            self._restart([])
        elif not self._remaining:  # The target is ".".
            self._restart(self.names)

    def _restart(self, names: list[str]) -> None:
        previous, self.directory = self.directory, os.open("/", _LOOKUP)
        os.close(previous)
        self._remaining += reversed(names)
        self.names, self._ancestors = [], []


def _has_group_of_owner(directory: os.stat_result) -> bool:
    """Return whether the group is the owner's private one, which a umask of 002 lets write."""
    if directory.st_uid == 0:
        return directory.st_gid == 0
    try:
        user = pwd.getpwuid(directory.st_uid)
        return grp.getgrgid(directory.st_gid).gr_name == user.pw_name
    except KeyError:
        return directory.st_gid == directory.st_uid


def _has_acl(path: str) -> bool:
    if not hasattr(os, "getxattr"):  # swarmctl cannot find out on BSD
        return True
    try:
        return bool(os.getxattr(path, "system.posix_acl_access"))
    except OSError as error:
        return error.errno not in (errno.ENODATA, errno.ENOTSUP)


def _make_directory(parent: int, name: str) -> None:
    try:
        os.mkdir(name, _DIRECTORY_MODE, dir_fd=parent)
    except FileExistsError:
        return
    directory = os.open(name, _DIRECTORY, dir_fd=parent)
    try:
        # Undo the umask, unless the parent's owner has swapped in another directory.
        info = os.fstat(directory)
        is_masked = ~info.st_mode & _DIRECTORY_MODE and info.st_uid == os.geteuid()
        if is_masked and not os.listdir(directory):  # noqa: PTH208 - takes a descriptor
            os.fchmod(directory, stat.S_IMODE(info.st_mode) | _DIRECTORY_MODE)
    finally:
        os.close(directory)


def _components(path: str) -> list[str]:
    """Return the names in a path, last first."""
    return [name for name in reversed(path.split("/")) if name not in ("", ".")]


def _error(code: int) -> OSError:
    return OSError(code, os.strerror(code))
