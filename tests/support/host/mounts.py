"""Hide the host's node in a new mount namespace, and keep what tests create there in memory."""

import contextlib
import os
import pwd
import re
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.support.paths import ROOT

_HIDDEN: Final = {
    "/run": "swarm|supervisor|docker|containerd|systemd|dbus|nscd|netns|wireguard",
    "/var/cache": "swarm",
    "/var/lib": "swarm",
    "/var/log": "swarm",
}
# Another stage may add a user meanwhile, for which tar exits with 1.
_COPY_ETC: Final = """
tar -cC /etc --ignore-failed-read --warning=none --exclude={'swarmd*','*.lock',resolv.conf} . |
  tar -x
[ ! -e /etc/resolv.conf ] || cp -p /etc/resolv.conf .
for file in passwd shadow group gshadow; do [ ! -e $file ] || sed -i /^swarmd/d $file; done
"""


def hide_node() -> None:
    with _replacing(Path("/etc")) as new:
        subprocess.run(["bash", "-ec", _COPY_ETC], cwd=new, check=True)
    for directory, pattern in _HIDDEN.items():
        _hide(Path(directory), pattern)


def hide_home() -> None:
    """Hide the settings and caches in the home directory, which tasks find regardless of HOME."""
    home = Path(pwd.getpwuid(os.geteuid()).pw_dir)
    if home.is_dir() and home not in (ROOT, Path("/")):
        _hide(home, r"\.")


def _hide(directory: Path, pattern: str) -> None:
    """Leave only the subdirectories and links that do not match, or that the tests run from."""
    names = (ROOT, sys.base_prefix, tempfile.gettempdir(), *sys.path, *os.get_exec_path())
    needed = [Path(name).resolve() for name in names]
    with _replacing(directory) as new:
        for entry in directory.iterdir():
            if re.match(pattern, entry.name) and not any(p.is_relative_to(entry) for p in needed):
                continue
            target = new / entry.name
            if entry.is_symlink():
                target.symlink_to(entry.readlink())
            elif entry.is_dir():
                target.mkdir()
                _mount("--rbind", "-onofail", entry, target)  # The host may have just deleted it.


@contextlib.contextmanager
def _replacing(directory: Path) -> Iterator[Path]:
    """Yield an empty file system, and mount it on the directory afterwards."""
    new = Path(tempfile.mkdtemp(dir="/tmp"))  # Never delete it recursively: it has bind mounts.
    _mount("-t", "tmpfs", f"-omode={stat.S_IMODE(directory.stat().st_mode):o}", "tmpfs", new)
    yield new
    _mount("--move", new, directory)
    new.rmdir()


def _mount(*arguments: str | Path) -> None:
    subprocess.run(["mount", "--no-mtab", *arguments], check=True)
