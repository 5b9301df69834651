"""Linux namespaces, and the mount API that works on descriptors. Functions raise OSError.

A mount is first created detached and then attached to a descriptor, so no path is resolved twice.
The module runs inside supervisord and must use only the standard library.
"""

import contextlib
import ctypes
import errno
import os
import struct
from collections.abc import Iterator
from typing import Final

from swarmd.system.libc import LIBC, check

MOUNT: Final = 0x20000
IPC: Final = 0x8000000
PID: Final = 0x20000000
NETWORK: Final = 0x40000000
OWN_NETWORK: Final = "/proc/thread-self/ns/net"
READ_ONLY: Final = 1
NO_SUID: Final = 2
NO_DEVICES: Final = 4
NO_EXEC: Final = 8

_NAMES: Final = {MOUNT: "mnt", IPC: "ipc", PID: "pid"}
_CLONE_FS: Final = 0x200
_NS_GET_USERNS: Final = 0xB701
_MS_BIND_REMOUNT: Final = 4096 | 32
_MS_RECURSIVE_SLAVE: Final = 16384 | 1 << 19
_AT_WHOLE_TREE: Final = 0x1000 | 0x8000  # AT_EMPTY_PATH, AT_RECURSIVE
_OPEN_TREE_CLONE: Final = 1
_MOVE_MOUNT_EMPTY_PATHS: Final = 0x44
_DETACH_NOFOLLOW: Final = 2 | 8  # MNT_DETACH, UMOUNT_NOFOLLOW
_FS_CLOEXEC: Final = 1
_FSCONFIG_SET_STRING: Final = 1
_FSCONFIG_CREATE: Final = 6
_FSCONFIG_RECONFIGURE: Final = 7
_FSPICK_EMPTY_PATH: Final = 8
# glibc has no wrappers before 2.36. All supported architectures share these numbers.
_OPEN_TREE, _MOVE_MOUNT, _FSOPEN, _FSCONFIG, _FSMOUNT, _FSPICK = range(428, 434)
_MOUNT_SETATTR: Final = 442


def create(kinds: int) -> None:
    """Move this thread to new namespaces. A mount namespace still receives the host's mounts."""
    check(LIBC.unshare(kinds))
    if kinds & MOUNT:
        check(LIBC.mount(b"none", b"/", None, _MS_RECURSIVE_SLAVE, None))


def enter(pid: int, kind: int) -> None:
    """Move this thread to a namespace that root created for a process.

    Any user can create namespaces inside a user namespace, and then controls every path in them,
    including /etc and the programs in /usr/bin. Those are refused.
    """
    enter_path(f"/proc/{pid}/ns/{_NAMES[kind]}", kind)


def enter_path(path: str, kind: int) -> None:
    """Like `enter`, for the namespace that a file refers to."""
    namespace = os.open(path, os.O_RDONLY)
    try:
        owner = check(LIBC.ioctl(namespace, _NS_GET_USERNS))
        is_trusted = _is_current(owner, "user")
        os.close(owner)
        if not is_trusted:
            raise OSError(errno.EPERM, "the task has replaced it with its own")
        check(LIBC.unshare(_CLONE_FS))  # A thread must stop sharing its root directory.
        check(LIBC.setns(namespace, kind))
    finally:
        os.close(namespace)


@contextlib.contextmanager
def restoring_network() -> Iterator[None]:
    """Return this thread to its current network namespace after the block."""
    own = os.open(OWN_NETWORK, os.O_RDONLY)
    try:
        check(LIBC.setns(own, NETWORK))  # Leave only if it is possible to return.
        try:
            yield
        finally:
            if LIBC.setns(own, NETWORK):
                os.abort()  # This process must not continue in a task's network.
    finally:
        os.close(own)


def _is_current(namespace: int, name: str) -> bool:
    return os.path.samestat(os.fstat(namespace), os.stat(f"/proc/self/ns/{name}"))  # noqa: PTH116 - avoids pathlib after fork


def clone_mount(source: int) -> int:
    """Return a detached bind mount of a file or directory, with the mounts below it."""
    flags = _OPEN_TREE_CLONE | _AT_WHOLE_TREE | os.O_CLOEXEC
    return check(LIBC.syscall(_OPEN_TREE, source, b"", flags))


def new_mount(filesystem: str, options: str, restrictions: int) -> int:
    """Return a detached mount of a new file system. `options` has the form `size=1m,mode=755`."""
    context = check(LIBC.syscall(_FSOPEN, filesystem.encode(), _FS_CLOEXEC))
    try:
        _configure(context, f"source={filesystem},{options}", _FSCONFIG_CREATE)
        return check(LIBC.syscall(_FSMOUNT, context, _FS_CLOEXEC, restrictions))
    finally:
        os.close(context)


def reconfigure(root: int, options: str) -> None:
    """Change the options of a file system, which may be mounted in another namespace."""
    context = check(LIBC.syscall(_FSPICK, root, b"", _FS_CLOEXEC | _FSPICK_EMPTY_PATH))
    try:
        _configure(context, options, _FSCONFIG_RECONFIGURE)
    finally:
        os.close(context)


def _configure(context: int, options: str, command: int) -> None:
    for option in filter(None, options.encode().split(b",")):
        name, _, value = option.partition(b"=")
        check(LIBC.syscall(_FSCONFIG, context, _FSCONFIG_SET_STRING, name, value, 0))
    check(LIBC.syscall(_FSCONFIG, context, command, None, None, 0))


def attach(mount: int, target: int) -> None:
    """Attach a detached mount."""
    check(LIBC.syscall(_MOVE_MOUNT, mount, b"", target, b"", _MOVE_MOUNT_EMPTY_PATHS))


def detach(directory: int, name: str) -> None:
    """Unmount an entry of a directory, which becomes the working directory."""
    os.fchdir(directory)
    check(LIBC.umount2(os.fsencode(name), _DETACH_NOFOLLOW))


def restrict_tree(mount: int, restrictions: int) -> None:
    """Add restrictions to a mount and to all mounts below it. Requires Linux 5.12."""
    attributes = struct.pack("4Q", restrictions, 0, 0, 0)
    size = ctypes.c_size_t(len(attributes))
    check(LIBC.syscall(_MOUNT_SETATTR, mount, b"", _AT_WHOLE_TREE, attributes, size))


def remount(mount: int, restrictions: int) -> None:
    """Set the restrictions of one attached mount. Requires /proc."""
    path = f"/proc/self/fd/{mount}".encode()
    check(LIBC.mount(None, path, None, _MS_BIND_REMOUNT | restrictions, None))
