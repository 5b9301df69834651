"""Mount a task's volumes in a private mount namespace, between fork and exec.

Root performs the mounts, but the task's user may control part of the target path. The path is
therefore opened one component at a time, and the mount uses the resulting descriptor. A symlink is
followed only if no one but root could have created it; otherwise a user could redirect the mount to
any host directory.
"""

import ctypes
import os
import stat
from collections.abc import Callable
from typing import Any, Final

from swarmd.system.libc import LIBC

_CLONE_FS: Final = 0x200
_CLONE_NEWNS: Final = 0x20000
_NS_GET_USERNS: Final = 0xB701
_MS_RDONLY: Final = 1
_MS_REMOUNT: Final = 32
_MS_BIND: Final = 4096
_MS_REC: Final = 16384
_MS_SLAVE: Final = 1 << 19
_MAX_SYMLINKS: Final = 40  # The same limit as the kernel's.
_OTHERS_WRITE: Final = 0o022
_unshare, _setns, _mount, _ioctl = LIBC.unshare, LIBC.setns, LIBC.mount, LIBC.ioctl


class MountError(Exception):
    """A mount step failed. The message identifies the step."""


def mount_volumes(mounts: list[tuple[str, str, bool]]) -> None:
    """Enter a new mount namespace and bind-mount each (source, target, read-only) entry.

    Missing targets are created. Host mounts, including later ones, remain visible.
    """
    _call("cannot create a mount namespace", _unshare, _CLONE_NEWNS)
    private = (b"none", b"/", None, _MS_REC | _MS_SLAVE, None)
    _call("cannot create a mount namespace", _mount, *private)
    for source, target, readonly in mounts:
        failure = f"cannot mount volume at {target}"
        try:
            directory, name = open_parent(target, is_file=not os.path.isdir(source))  # noqa: PTH112 - avoids pathlib after fork
            mount_point = _open(name, directory)
            _call(
                failure,
                _mount,
                source.encode(),
                _descriptor_path(mount_point),
                None,
                _MS_BIND | _MS_REC,
                None,
            )
            if readonly:
                mounted = _open(name, directory)
                flags = _MS_BIND | _MS_REMOUNT | _MS_RDONLY
                _call(failure, _mount, None, _descriptor_path(mounted), None, flags, None)
        except OSError as error:
            raise MountError(f"{failure}: {error.strerror}") from error


def share_mounts(pid: int, mounts: list[tuple[str, str, bool]]) -> None:
    """Enter a task's mount namespace. If its process has left, repeat `mounts` in a new one."""
    try:
        enter_mounts_of(pid)
    except MountError:
        if not mounts:  # Only the agent that started the task knows them.
            raise
        mount_volumes(mounts)


def enter_mounts_of(pid: int) -> None:
    """Enter the mount namespace that `mount_volumes` created for a process.

    Raise MountError if the process has moved to one that it created itself. Any user can
    do that, and then controls every path in it, including /etc and the programs in /usr/bin.
    """
    failure = "cannot enter the task's mount namespace"
    try:
        descriptor = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY)
    except OSError as error:
        raise MountError(f"{failure}: {error.strerror}") from error
    try:
        if not _is_owned_by_this_user_namespace(descriptor):
            raise MountError(f"{failure}: the task has replaced it with its own")
        _call(failure, _unshare, _CLONE_FS)  # A thread must stop sharing its root directory.
        _call(failure, _setns, descriptor, _CLONE_NEWNS)
    finally:
        os.close(descriptor)


def _is_owned_by_this_user_namespace(namespace: int) -> bool:
    owner = _ioctl(namespace, _NS_GET_USERNS)
    if owner < 0:
        return False
    try:
        return os.path.samestat(os.fstat(owner), os.stat("/proc/self/ns/user"))  # noqa: PTH116 - avoids pathlib after fork
    finally:
        os.close(owner)


def bind_file(source: str, target: str) -> None:
    """Mount a file over another one. Only root may control either path."""
    arguments = (source.encode(), target.encode(), None, _MS_BIND, None)
    _call(f"cannot mount {target}", _mount, *arguments)


def open_parent(target: str, *, is_file: bool) -> tuple[int, str]:
    """Return a descriptor for the target's parent directory, and the target's name in it.

    Create any missing parents, and the target itself as an empty file or directory.
    """
    directory, is_trusted = _open_root()
    names = _split_path(os.path.normpath(target))
    links = 0
    while True:
        name = names.pop(0)
        try:
            entry = _open(name, directory)
        except FileNotFoundError:
            _create(name, directory, is_file=is_file and not names)
            entry = _open(name, directory)
        info = os.fstat(entry)
        if not stat.S_ISLNK(info.st_mode):
            if not names:
                return directory, name
            directory, is_trusted = entry, is_trusted and _only_root_can_write(info)
            continue
        links += 1
        if not is_trusted or info.st_uid != 0 or links > _MAX_SYMLINKS:
            raise MountError(f"cannot mount volume at {target}: {name} is an unsafe symlink")
        link_target = os.readlink("", dir_fd=entry)
        names = _split_path(link_target) + names
        if link_target.startswith("/"):
            directory, is_trusted = _open_root()


def _open_root() -> tuple[int, bool]:
    return os.open("/", os.O_PATH | os.O_DIRECTORY), True


def _split_path(path: str) -> list[str]:
    return [name for name in path.split("/") if name]


def _only_root_can_write(info: os.stat_result) -> bool:
    return info.st_uid == 0 and not info.st_mode & _OTHERS_WRITE


def _open(name: str, directory: int) -> int:
    return os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)


def _create(name: str, directory: int, *, is_file: bool) -> None:
    if is_file:
        os.close(os.open(name, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600, dir_fd=directory))
    else:
        os.mkdir(name, 0o755, dir_fd=directory)


def _descriptor_path(descriptor: int) -> bytes:
    return f"/proc/self/fd/{descriptor}".encode()


def _call(failure: str, function: Callable[..., int], *arguments: Any) -> None:
    if function(*arguments):
        raise MountError(f"{failure}: {os.strerror(ctypes.get_errno())}")
