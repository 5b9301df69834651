"""Read the shell's PATH in a form that a program can keep."""

import os
from pathlib import Path
from typing import Final

from swarmd.common.text import is_unicode

SYSTEM_DIRECTORIES: Final = frozenset(
    {"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin", "/snap/bin"}
)
_CLEARED_AT_BOOT: Final = ("/run", "/tmp", "/dev/shm")  # noqa: S108 - only compared
_FNM_LINKS: Final = "fnm_multishells"  # one for each shell, in the home directory if not in /run


def read() -> str:
    """Return the entries of PATH that mean the same in any directory, and after a reboot."""
    entries = map(os.path.expanduser, os.environ.get("PATH", "").split(":"))
    kept = (lasting(Path(entry)) for entry in entries if entry.startswith("/"))
    return ":".join(dict.fromkeys(filter(is_unicode, kept)))


def is_from_sudo() -> bool:
    """Return whether sudo has replaced the user's PATH."""
    return bool(os.environ.get("SUDO_USER")) and set(read().split(":")) <= SYSTEM_DIRECTORIES


def lasting(directory: Path) -> str:
    """Resolve a directory if it is behind a link that a reboot deletes. Keep other links."""
    roots = (*_CLEARED_AT_BOOT, os.environ.get("XDG_RUNTIME_DIR"), os.environ.get("TMPDIR"))
    for link in filter(os.path.islink, (directory, *directory.parents)):
        place = Path(os.path.realpath(link.parent))
        if place.name == _FNM_LINKS or any(map(place.is_relative_to, filter(None, roots))):
            return os.path.realpath(directory)
    return str(directory)


def lasting_file(file: Path) -> str:
    return str(Path(lasting(file.parent), file.name))
