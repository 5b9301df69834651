"""Start a supervisord although its disk refuses new files.

supervisord cannot start without creating its socket and opening its log. On a read-only disk, it
therefore runs with a copy of its configuration that keeps these on a tmpfs. It also needs a
temporary directory with free space.
"""

import configparser
import contextlib
import io
import os
import socket
import tempfile
from pathlib import Path
from typing import Final

from swarmd.state.state_dir import StateDir, make_socket_directory, replace_file, supervisord_socket
from swarmd.system.escaping import supervisor_value

_CONF: Final = "supervisord.conf"
_SOCKET: Final = "supervisord.sock"


def temporary_variables() -> dict[str, str]:
    """Return the environment variables that give supervisord a usable temporary directory."""
    try:
        with tempfile.TemporaryFile(buffering=0, dir="/tmp") as probe:
            probe.write(b"\0")
    except OSError:
        return {"TMP": "/dev/shm"}  # noqa: S108 - needs a tmpfs
    return {}


def relocated_conf(directory: Path) -> Path | None:
    """Return the copy of the configuration, if the directory's supervisord was relocated."""
    volatile = StateDir(directory).volatile.root
    return volatile / _CONF if volatile != directory and (volatile / _CONF).exists() else None


def choose_conf(directory: Path, conf: Path) -> Path:
    """Return the file to start a supervisord with, while none is running. May raise OSError."""
    try:
        _check_writable(directory)
    except OSError:
        return relocate(directory, conf)
    if previous := relocated_conf(directory):
        previous.unlink()
    return conf


def relocate(directory: Path, conf: Path, text: str = "") -> Path:
    """Write the copy of a configuration, or of `text` in its place. May raise OSError."""
    volatile = StateDir(directory).make_volatile().root
    parser = configparser.RawConfigParser(inline_comment_prefixes=(";", "#"), strict=False)
    here = supervisor_value(str(conf.parent))
    parser.read_string((text or conf.read_text(encoding="utf-8-sig")).replace("%(here)s", here))
    parser.read_dict(
        {
            "supervisord": {
                "logfile": volatile / "supervisord.log",
                "logfile_maxbytes": "1MB",
                "logfile_backups": "1",
                "pidfile": volatile / "supervisord.pid",
                "childlogdir": volatile,
            },
            "unix_http_server": {"file": volatile / _SOCKET},
            "supervisorctl": {"serverurl": f"unix://{volatile / _SOCKET}"},
        }
    )
    if parser.has_option("include", "files"):
        patterns = parser.get("include", "files").split()
        parser.set("include", "files", " ".join(str(Path(here, name)) for name in patterns))
    with io.StringIO() as copy:
        parser.write(copy)
        replace_file(volatile / _CONF, copy.getvalue().encode())
    return volatile / _CONF


def link_socket(directory: Path) -> None:
    """Make a relocated socket available at its usual path, for supervisorctl. May raise OSError."""
    target, link = supervisord_socket(directory), directory / _SOCKET
    if relocated_conf(directory) and link.resolve() != target:
        link.unlink(missing_ok=True)
        link.symlink_to(target)


def _check_writable(directory: Path) -> None:
    """Raise OSError unless a socket can be created. That needs an inode, but no free space."""
    probe = make_socket_directory(directory).with_name(f"probe.{os.getpid()}")
    with socket.socket(socket.AF_UNIX) as unused:
        unused.bind(str(probe))
    with contextlib.suppress(OSError):
        probe.unlink()
