"""The file of a Unix socket that supervisord holds.

A task's user may own the directory, so every change goes through a descriptor. The file has a
second, hidden name, because a socket cannot be bound twice and some programs delete the first one.
"""

import contextlib
import errno
import os
import secrets
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

from swarmd.system.files import trusted_paths


class SocketFile:
    """Binds a socket to a path, creating its directories. Methods raise OSError."""

    def __init__(self, listener: socket.socket, path: str) -> None:
        self.path = trusted_paths.resolve(path)
        with self._parent(create=True) as (directory, name, spare):
            _remove_stale(directory, name)
            _remove_stale(directory, spare)
            os.fchmod(listener.fileno(), 0)  # The file inherits this mode.
            _bind(listener, path, directory, name)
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


def _bind(listener: socket.socket, path: str, directory: int, name: str) -> None:
    """Create the file in `directory`. Programs such as Puma need `getsockname` to return `path`."""
    if os.geteuid() or trusted_paths.is_protected(str(Path(path).parent)):
        listener.bind(path)
        return
    # bind follows links, and another user could add one to the path at any time.
    with contextlib.suppress(OSError), _private_directory(directory) as root:
        if (pid := os.fork()) == 0:
            try:
                _bind_in_chroot(listener, path, root, directory, name)
            finally:
                os._exit(0)
        os.waitpid(pid, 0)
    if not listener.getsockname():  # The disk is full, or chroot is not permitted.
        listener.bind(f"/proc/self/fd/{directory}/{name}")


def _bind_in_chroot(
    listener: socket.socket, path: str, root: int, directory: int, name: str
) -> None:
    """Bind to a copy of the path below `root`, and move the file to its real directory."""
    os.fchdir(root)
    os.chroot(".")
    with contextlib.ExitStack() as undo:
        for parent in reversed(Path(path).parents[:-1]):
            parent.mkdir()
            undo.callback(parent.rmdir)
        listener.bind(path)
        undo.callback(os.unlink, path)
        os.link(path, name, dst_dir_fd=directory)


@contextlib.contextmanager
def _private_directory(parent: int) -> Iterator[int]:
    """Create a temporary directory that only root can change, and yield its descriptor."""
    name = f".swarmd-{secrets.token_hex(8)}"
    with contextlib.ExitStack() as undo:
        os.mkdir(name, stat.S_IRWXU, dir_fd=parent)
        undo.callback(os.rmdir, name, dir_fd=parent)
        directory = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
        undo.callback(os.close, directory)
        info = os.fstat(directory)
        if info.st_uid or info.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            raise OSError(errno.EAGAIN, "the directory was replaced while it was being created")
        yield directory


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
