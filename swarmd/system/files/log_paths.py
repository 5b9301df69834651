"""Open a log file at a path from a spec. Root follows no link that another user controls.

The module runs inside supervisord, usually as root, and must use only the standard library.
"""

import contextlib
import errno
import os
import stat
from typing import Final, NamedTuple

from swarmd.system.files import external_rotation, trusted_paths
from swarmd.system.files.file_access import User, as_user

FILE_MODE: Final = 0o644
# O_NONBLOCK keeps a FIFO from blocking the open.
_APPEND: Final = (
    os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY
)


class Location(NamedTuple):
    directory: int  # an O_PATH descriptor
    name: str
    is_behind_user_link: bool = False

    def real_path(self) -> str:
        return f"{os.readlink(f'/proc/self/fd/{self.directory}')}/{self.name}"  # noqa: PTH115


def locate(path: str, user: User | None, *, create: bool = True) -> Location:
    """Open a log file's directory, or raise OSError.

    Behind an untrusted link, such as a release's `current`, the user must reach and own it. That
    user could replace any file there, and so gains nothing if root writes to one. Without `create`,
    only directories behind such a link are created.
    """
    try:
        return Location(*trusted_paths.open_parent(path, create=create))
    except trusted_paths.UnsafePathError as error:
        fix = "specify the real path, or run the task as the directory's owner, without a sandbox"
        refusal = trusted_paths.UnsafePathError(error.errno, f"{error.strerror}; {fix}")
        if user is None:
            raise refusal from error
    parent, name = os.path.split(path)
    try:
        with as_user(user):
            # The kernel would also follow this process's links in /proc, which the user cannot.
            real_path = f"{os.path.realpath(parent)}/{name}"
            directory, name = trusted_paths.open_parent(real_path, create=True)
    except OSError as error:
        reason = f"{error.strerror} (resolved as user {user.uid}); specify the real path"
        raise trusted_paths.UnsafePathError(error.errno, reason) from error
    if os.fstat(directory).st_uid != user.uid:
        os.close(directory)
        raise refusal
    return Location(directory, name, is_behind_user_link=True)


def describe_fallback(path: str, error: OSError) -> str:
    return f"only `swarmd logs` has its output, because {path} is unsafe: {error.strerror}"


def open_file(
    directory: int, name: str, previous: os.stat_result | None = None, mode: int = FILE_MODE
) -> int:
    """Open or create a regular file for appending, or raise OSError.

    A new file gets the owner and mode of the `previous` one, which was rotated, or else `mode`.
    """
    if previous is not None:
        with contextlib.suppress(FileExistsError):
            return _create_like(previous, directory, name)
    for _ in range(external_rotation.MAX_ATTEMPTS - 1):
        with contextlib.suppress(FileNotFoundError, BlockingIOError):  # It was rotated meanwhile.
            return _open_file(directory, name, mode)
    return _open_file(directory, name, mode)


def _create_like(previous: os.stat_result, directory: int, name: str) -> int:
    descriptor = os.open(name, _APPEND | os.O_EXCL, 0o600, dir_fd=directory)
    for owner in ((-1, previous.st_gid), (previous.st_uid, -1)):
        with contextlib.suppress(OSError):  # Only root can give a file away.
            os.fchown(descriptor, *owner)
    with contextlib.suppress(OSError):
        os.fchmod(descriptor, previous.st_mode & 0o777)
    return descriptor


def _open_file(directory: int, name: str, mode: int) -> int:
    with contextlib.suppress(FileNotFoundError):  # Opening a device can have side effects.
        check_file(os.stat(name, dir_fd=directory, follow_symlinks=False))
    with contextlib.ExitStack() as undo:
        descriptor = os.open(name, _APPEND, mode, dir_fd=directory)
        undo.callback(os.close, descriptor)
        check_file(info := os.fstat(descriptor))
        if not trusted_paths.is_only_name(info, directory, name):
            raise OSError(errno.EAGAIN, "it was replaced while it was being opened")
        undo.pop_all()
    return descriptor


def check_file(info: os.stat_result) -> None:
    """Raise OSError if a log must not be written to this file."""
    if not stat.S_ISREG(info.st_mode):
        raise trusted_paths.UnsafePathError(errno.EINVAL, "it is not a regular file")
    if info.st_nlink > 1:
        raise trusted_paths.UnsafePathError(errno.EMLINK, "it has more than one hard link")
