"""Open a log file at a path from a spec, without following a link that another user controls.

The module runs inside supervisord, usually as root, and must use only the standard library.
"""

import contextlib
import errno
import os
import stat
from typing import Final

from swarmd.system import trusted_paths
from workers.agent.executors.supervisor import external_rotation

_FILE_MODE: Final = 0o644
# O_NONBLOCK keeps a FIFO from blocking the open.
_APPEND: Final = (
    os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY
)


def open_file(directory: int, name: str) -> int:
    """Open or create a regular file for appending, or raise OSError."""
    for _ in range(external_rotation.MAX_ATTEMPTS - 1):
        with contextlib.suppress(FileNotFoundError, BlockingIOError):  # It was rotated meanwhile.
            return _open_file(directory, name)
    return _open_file(directory, name)


def _open_file(directory: int, name: str) -> int:
    with contextlib.suppress(FileNotFoundError):  # Opening a device can have side effects.
        _check_file(os.stat(name, dir_fd=directory, follow_symlinks=False))
    with contextlib.ExitStack() as undo:
        descriptor = os.open(name, _APPEND, _FILE_MODE, dir_fd=directory)
        undo.callback(os.close, descriptor)
        _check_file(info := os.fstat(descriptor))
        if not trusted_paths.is_only_name(info, directory, name):
            raise OSError(errno.EAGAIN, "it was replaced while it was being opened")
        undo.pop_all()
    return descriptor


def _check_file(info: os.stat_result) -> None:
    if not stat.S_ISREG(info.st_mode):
        raise OSError(errno.EINVAL, "it is not a regular file")
    if info.st_nlink > 1:
        raise OSError(errno.EMLINK, "it has more than one hard link")
