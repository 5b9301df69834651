"""The cluster volumes of a task, mounted where it alone sees them, between fork and exec.

Root mounts them, at a place that the task's user may be able to change. So the way there is gone
one name at a time, and what was reached is what is mounted over. A link is followed only where root
alone can have made it: one of the user's own could lead to any directory of the host.
"""

import ctypes
import os
import stat
from collections.abc import Callable
from typing import Any, Final

from swarmd.system.libc import LIBC

_CLONE_NEWNS: Final = 0x20000
_MS_RDONLY: Final = 1
_MS_REMOUNT: Final = 32
_MS_BIND: Final = 4096
_MS_REC: Final = 16384
_MS_SLAVE: Final = 1 << 19
_MOST_LINKS: Final = 40  # the kernel's own
_OTHERS_WRITE: Final = 0o022
_unshare, _setns, _mount = LIBC.unshare, LIBC.setns, LIBC.mount


class MountError(Exception):
    """The text names the step that did not work."""


def mount_volumes(mounts: list[tuple[str, str, bool]]) -> None:
    """Each by source, target and whether it is read-only; this process and its children see them.

    Besides, they see the host's mounts, also later ones. A missing target is made.
    """
    _call("cannot have mounts of its own", _unshare, _CLONE_NEWNS)
    private = (b"none", b"/", None, _MS_REC | _MS_SLAVE, None)
    _call("cannot have mounts of its own", _mount, *private)
    for source, target, readonly in mounts:
        failure = f"cannot mount its volume at {target}"
        try:
            directory, name = open_parent(target, is_file=not os.path.isdir(source))  # noqa: PTH112  pathlib is not looked up after a fork
            place = _open(name, directory)
            _call(failure, _mount, source.encode(), _path(place), None, _MS_BIND | _MS_REC, None)
            if readonly:
                mounted = _open(name, directory)
                again = _MS_BIND | _MS_REMOUNT | _MS_RDONLY
                _call(failure, _mount, None, _path(mounted), None, again, None)
        except OSError as error:
            raise MountError(f"{failure}: {error.strerror}") from error


def enter_mounts_of(pid: int) -> None:
    """See what that process sees."""
    failure = "cannot see the volumes of its task"
    try:
        descriptor = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY)
    except OSError as error:
        raise MountError(f"{failure}: {error.strerror}") from error
    _call(failure, _setns, descriptor, _CLONE_NEWNS)
    os.close(descriptor)


def open_parent(target: str, *, is_file: bool) -> tuple[int, str]:
    """The directory that the target lies in, as a descriptor, and its name there.

    What is missing on the way is made, and the target too: an empty file, or a directory.
    """
    here, root_alone = _root()
    names = _names(os.path.normpath(target))
    links = 0
    while True:
        name = names.pop(0)
        try:
            found = _open(name, here)
        except FileNotFoundError:
            _make(name, here, is_file=is_file and not names)
            found = _open(name, here)
        about = os.fstat(found)
        if not stat.S_ISLNK(about.st_mode):
            if not names:
                return here, name
            here, root_alone = found, root_alone and _is_roots_alone(about)
            continue
        links += 1
        if not root_alone or about.st_uid != 0 or links > _MOST_LINKS:
            raise MountError(f"cannot mount its volume at {target}: {name} is a link on the way")
        text = os.readlink("", dir_fd=found)
        names = _names(text) + names
        if text.startswith("/"):
            here, root_alone = _root()


def _root() -> tuple[int, bool]:
    return os.open("/", os.O_PATH | os.O_DIRECTORY), True


def _names(path: str) -> list[str]:
    return [name for name in path.split("/") if name]


def _is_roots_alone(about: os.stat_result) -> bool:
    return about.st_uid == 0 and not about.st_mode & _OTHERS_WRITE


def _open(name: str, directory: int) -> int:
    return os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)


def _make(name: str, directory: int, *, is_file: bool) -> None:
    if is_file:
        os.close(os.open(name, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600, dir_fd=directory))
    else:
        os.mkdir(name, 0o755, dir_fd=directory)


def _path(descriptor: int) -> bytes:
    return f"/proc/self/fd/{descriptor}".encode()


def _call(failure: str, function: Callable[..., int], *arguments: Any) -> None:
    if function(*arguments):
        raise MountError(f"{failure}: {os.strerror(ctypes.get_errno())}")
