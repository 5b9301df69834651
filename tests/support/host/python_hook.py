"""Hide the host's node from this Python process. `python_processes` runs this file at startup.

It imports nothing that Python has not loaded already, because tests check the imports of commands.
"""

import os
import sys

_NAMES = (
    *("swarmd", "swarmd-apps", "swarmd-proxy", "swarmd.sock", "swarmd-users.sock"),
    *("docker.sock", "swarmd-docker.sock", "swarmd-docker-users.sock"),
)
_HIDDEN = tuple(
    f"{parent}/{name}/"
    for parent in ("/etc", "/run", "/var/run", "/var/lib", "/var/log")
    for name in _NAMES
)
_PORT = 4242
_PATH_EVENTS = {"open", "os.listdir", "os.mkdir", "os.remove", "os.rename", "os.scandir"}


def _check(path):
    is_path = isinstance(path, (str, bytes)) or hasattr(path, "__fspath__")
    if is_path and f"{os.fsdecode(path)}/".startswith(_HIDDEN):
        raise FileNotFoundError(2, os.strerror(2), os.fspath(path))


def _audit(event, args):
    if event in _PATH_EVENTS:
        _check(args[0])
    elif event in {"socket.bind", "socket.connect"}:
        sock, address = args
        _check(address)
        is_tcp = isinstance(address, tuple) and sock.type == 1
        if is_tcp and address[1] == _PORT:
            raise RuntimeError(f"port {_PORT} belongs to the host's node: use free_port()")


def _checked(function):
    """Wrap a function that has no audit event."""

    @staticmethod  # Like a built-in function, it must not become a method in a class.
    def wrapper(path, *args, **kwargs):
        _check(path)
        return function(path, *args, **kwargs)

    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if function in functions:
            functions.add(wrapper)
    return wrapper


if os.stat.__module__ == "posix":  # Python can read a .pth file twice.
    os.stat, os.lstat = _checked(os.stat), _checked(os.lstat)
    sys.addaudithook(_audit)
