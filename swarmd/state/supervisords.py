"""Locate the supervisords that may hold the tasks of a state directory.

Two have their socket in the directory: the one that runs the node, and the one that the agent
starts if there is none. The agent also records the one that it uses, which can be the operator's.
"""

import contextlib
import json
import os
import socket
from pathlib import Path
from typing import Final

from swarmd.errors import CannotBootError
from swarmd.state.state_dir import MAX_SOCKET_PATH_BYTES, StateDir, supervisord_socket, update_file
from swarmd.system.network.proc_sockets import open_files

UNIX: Final = "unix://"
_SCHEME: Final = "supervisor://"


def engine_url(address: str) -> str:
    """Convert an engine address to a server URL, or "" without a path. Raise CannotBootError."""
    path = address.removeprefix(_SCHEME)
    if not address.startswith(_SCHEME) or (path and not path.startswith("/")):
        raise CannotBootError(f"engine address {address} is not supervisor:///path/to.sock")
    if len(os.fsencode(path)) > MAX_SOCKET_PATH_BYTES:
        raise CannotBootError(
            f"engine address {address}: the socket path must be at most"
            f" {MAX_SOCKET_PATH_BYTES} bytes"
        )
    return f"{UNIX}{path}" if path else ""


def own_url(directory: Path) -> str:
    """Return the server URL of the supervisord that keeps its files in a directory."""
    return f"{UNIX}{supervisord_socket(directory)}"


def own_sockets(state_dir: StateDir) -> list[Path]:
    """Return the sockets of the node's and the agent's supervisord, which need not exist."""
    paths = [supervisord_socket(state_dir.root), state_dir.own_supervisord_socket]
    for path in paths:
        _unlink_if_copied(path)
    return paths


def is_own(state_dir: StateDir, url: str) -> bool:
    """Return whether a supervisord belongs to this node. Any other may have other nodes' tasks."""
    return any(is_same(url, f"{UNIX}{path}") for path in own_sockets(state_dir))


def describe_hang(state_dir: StateDir, url: str) -> str:
    """Name a supervisord that does not respond, and the command that replaces it."""
    effect = "does not respond, so crashed programs are not restarted"
    if not is_own(state_dir, url):
        return f"your supervisord at {url.removeprefix(UNIX)} {effect}: restart it"
    return (
        f"supervisord {effect}. To replace it, which restarts all programs, run"
        " `swarmd stop --tasks` and then `swarmd start`"
    )


def is_same(url: str, other: str) -> bool:
    """Return whether two URLs differ at most by symbolic links."""
    return os.path.realpath(url.removeprefix(UNIX)) == os.path.realpath(other.removeprefix(UNIX))


def urls(state_dir: StateDir, *others: str) -> list[str]:
    """Return the URL of each supervisord once, whether or not it is running.

    The recorded spelling is preferred, because the URL is part of the markers of the processes.
    """
    own = (f"{UNIX}{path}" for path in own_sockets(state_dir))
    distinct: list[str] = []
    for url in filter(None, (last_used(state_dir), *others, *own)):
        if not any(is_same(url, known) for known in distinct):
            distinct.append(url)
    return distinct


def sockets(state_dir: StateDir) -> list[Path]:
    """Return the paths of the `urls` that are Unix sockets."""
    return [Path(url.removeprefix(UNIX)) for url in urls(state_dir) if url.startswith(UNIX)]


def last_used(state_dir: StateDir) -> str:
    """Return the recorded URL, or "" if there is none or it was copied from another directory."""
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
        saved = json.loads(state_dir.volatile.last_supervisord.read_bytes())
        if saved["state_dir"] == os.path.realpath(state_dir.root):
            return str(saved["url"])
    return ""


def record(state_dir: StateDir, url: str) -> None:
    """Record the supervisord that the agent uses, if the file system allows it."""
    saved = {"state_dir": os.path.realpath(state_dir.root), "url": url}
    with contextlib.suppress(OSError):
        update_file(state_dir.volatile.last_supervisord, json.dumps(saved).encode())


def find_pid(directory: Path) -> int:
    """Return the PID of the running supervisord that keeps its files in a directory, or 0."""
    for home in (StateDir(directory).volatile.root, directory):
        with contextlib.suppress(OSError, ValueError):
            pid = int((home / "supervisord.pid").read_text())
            # The file may be stale or copied. The unit's configuration is not in the directory.
            arguments = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
            log = os.path.realpath(home / "log/supervisord.log")
            if os.fsencode(home / "supervisord.conf") in arguments or log in open_files(pid):
                return pid
    return 0


def _unlink_if_copied(path: Path) -> None:
    """Delete a link to another directory's live socket, as in a copy that `cp -al` has made."""
    with contextlib.suppress(OSError):
        if path.is_symlink() or path.stat().st_nlink > 1:
            with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
                probe.connect(str(path))
                bound = Path(probe.getpeername())
            if not bound.parent.samefile(path.parent):
                path.unlink()
