"""Find the node that a command uses if no flag, variable or context selects one.

Root uses the system node. Another user has a personal node in the XDG directories if that exists
already, or if the host has no system node.
"""

# ruff: noqa: PTH111, PTH117 - every command imports this module, and pathlib is slow to import

import os
from typing import Final, NamedTuple


class Locations(NamedTuple):
    """The default paths of a node."""

    state_dir: str
    socket: str
    config: str


SYSTEM: Final = Locations("/var/lib/swarmd", "/var/run/swarmd.sock", "/etc/swarmd/swarmd.toml")
PERSONAL_REMOTE_API: Final = "127.0.0.1:0"


def personal() -> Locations:
    """Return the paths of this user's node.

    The socket is not in XDG_RUNTIME_DIR, which cron does not set and which a logout deletes.
    """
    state_dir = _xdg_directory("XDG_STATE_HOME", "~/.local/state")
    config = f"{_xdg_directory('XDG_CONFIG_HOME', '~/.config')}/swarmd.toml"
    return Locations(state_dir, f"{state_dir}/swarmd.sock", config)


def cache_directory() -> str:
    """Return the directory of this user's files that only save time."""
    return _xdg_directory("XDG_CACHE_HOME", "~/.cache")


def default() -> Locations:
    if os.geteuid() == 0:
        return SYSTEM
    own = personal()
    return own if os.path.lexists(own.state_dir) or not has_system_node() else SYSTEM


def of_state_dir(path: str | os.PathLike[str]) -> Locations:
    """Return the defaults of the node that has this state directory."""
    own = personal()
    is_personal = os.geteuid() and os.path.realpath(path) == os.path.realpath(own.state_dir)
    return own if is_personal else SYSTEM


def has_system_node() -> bool:
    """Return whether the host has a system node, even one that is stopped or inaccessible."""
    return any(map(_may_exist, SYSTEM))


def has_been_started(state_dir: str) -> bool:
    """Return whether a state directory has a node's identity, or may have one."""
    return _may_exist(f"{state_dir}/certificates/swarm-node.crt")


def _may_exist(path: str) -> bool:
    try:
        os.lstat(path)
    except OSError as error:
        return not isinstance(error, FileNotFoundError | NotADirectoryError)
    return True


def _xdg_directory(variable: str, fallback: str) -> str:
    base = os.environ.get(variable, "")
    return (
        f"{os.path.normpath(base if os.path.isabs(base) else os.path.expanduser(fallback))}/swarmd"
    )
