"""The file of a Unix socket that supervisord holds.

A task's user may own the directory, so every change goes through a descriptor. The file has a
second, hidden name, because a socket cannot be bound twice and some programs delete the first one.
"""

import contextlib
import errno
import os
import socket
import stat
from collections.abc import Iterator

from swarmd.system import trusted_paths


class SocketFile:
    """Binds a socket to a path, creating its directories. Methods raise OSError."""

    def __init__(self, listener: socket.socket, path: str) -> None:
        self.path = trusted_paths.resolve(path)
        with self._parent(create=True) as (directory, name, spare):
            _remove_stale(directory, name)
            _remove_stale(directory, spare)
            os.fchmod(listener.fileno(), 0)  # The file inherits this mode.
            # Some programs compare the bound name with their configuration, so prefer the real one.
            is_safe = os.geteuid() or trusted_paths.is_protected(path.rpartition("/")[0] or "/")
            listener.bind(path if is_safe else f"/proc/self/fd/{directory}/{name}")
            self._file = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)
            info = os.fstat(self._file)
            if (info.st_mode, info.st_uid) != (stat.S_IFSOCK, os.geteuid()):
                os.close(self._file)
                raise OSError(errno.EAGAIN, "the file was replaced while it was being created")
            with contextlib.suppress(OSError):  # The socket also works without it.
                self._link(directory, spare)

    def set_access(self, uid: int, gid: int, mode: int) -> None:
        os.chown(f"/proc/self/fd/{self._file}", uid, gid)
        os.chmod(f"/proc/self/fd/{self._file}", mode)  # noqa: PTH101 - not a real path

    def restore(self) -> None:
        """Give the file its name again, unless another program listens there now."""
        with self._parent(create=False) as (directory, name, _):
            if not self._has_name(directory, name):
                _remove_stale(directory, name)
                self._link(directory, name)

    def remove(self) -> None:
        """Delete the names that still belong to this socket. Never raises."""
        with contextlib.suppress(OSError), self._parent(create=False) as (directory, *names):
            for name in names:
                if self._has_name(directory, name):
                    os.unlink(name, dir_fd=directory)
        os.close(self._file)

    @contextlib.contextmanager
    def _parent(self, *, create: bool) -> Iterator[tuple[int, str, str]]:
        directory, name = trusted_paths.open_parent(self.path, create=create)
        try:
            yield directory, name, f".{name}.swarmd"
        finally:
            os.close(directory)

    def _link(self, directory: int, name: str) -> None:
        os.link(f"/proc/self/fd/{self._file}", name, dst_dir_fd=directory, follow_symlinks=True)

    def _has_name(self, directory: int, name: str) -> bool:
        try:
            entry = os.stat(name, dir_fd=directory, follow_symlinks=False)
        except FileNotFoundError:
            return False
        return os.path.samestat(entry, os.fstat(self._file))


def _remove_stale(directory: int, name: str) -> None:
    """Delete a socket that nothing listens on. Raise OSError if the name is in use."""
    try:
        file = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)
    except FileNotFoundError:
        return
    try:
        if not stat.S_ISSOCK(os.fstat(file).st_mode):
            raise OSError(errno.EEXIST, f"{name} exists and is not a socket")
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
            code = client.connect_ex(f"/proc/self/fd/{file}")
    finally:
        os.close(file)
    if code != errno.ECONNREFUSED:
        code = code if code == errno.EACCES else errno.EADDRINUSE
        raise OSError(code, os.strerror(code))
    os.unlink(name, dir_fd=directory)
