"""Select the node of this host that a command uses, for `swarmd` and `swarmctl` alike.

A flag takes precedence over its variable, and that over the configuration file.
"""

import os
from pathlib import Path
from typing import Final, NamedTuple

from swarmd.common.text import NotTextError, decode
from swarmd.errors import InvalidArgumentError
from swarmd.state import locations
from swarmd.state.mirror import read_report
from swarmd.state.state_dir import StateDir

_VARIABLES: Final = ("SWARMD_STATE_DIR", "SWARMD_CONFIG", "SWARMD_LISTEN_CONTROL_API")


class LocalNode(NamedTuple):
    state_dir: str
    socket: str


def has_variables() -> bool:
    """Return whether a variable selects a node of this host."""
    return any(map(os.environ.get, _VARIABLES))


def select(state_dir: Path | None = None, config: Path | None = None) -> LocalNode:
    """Return the node with its own socket, and never another's. Raise InvalidArgumentError."""
    given, file, socket = (os.environ.get(name, "") for name in _VARIABLES)
    given = str(state_dir or given)
    defaults = locations.of_state_dir(given) if given else locations.default()
    settings = _read_settings(str(config or file), defaults.config)
    root = Path(given or settings.get("state_dir") or defaults.state_dir).absolute()
    report = read_report(StateDir(root))
    if socket := report.get("control_api") or socket or settings.get("listen_control_api", ""):
        return LocalNode(str(root), socket.removeprefix("unix://"))
    defaults = locations.of_state_dir(root)
    if given and str(root) != defaults.state_dir and os.path.lexists(defaults.socket):
        raise InvalidArgumentError(f"{root} has no node that this user can read: check the path")
    return LocalNode(str(root), defaults.socket)


def _read_settings(path: str, default: str) -> dict[str, str]:
    """Return the values of a file. Only `swarmd` reports the errors of the default one."""
    try:
        lines = decode(Path(path or default).read_bytes()).replace("\r", "\n").split("\n")
        if all(line.strip()[:1] in ("", "#") for line in lines):  # as the package installs it
            return {}
        import tomllib  # noqa: PLC0415 - deferred for startup time

        values = tomllib.loads("\n".join(lines))
    except (OSError, NotTextError, ValueError, RecursionError) as error:
        if path:
            raise InvalidArgumentError(f"cannot read {path}: {error}") from error
        return {}
    return {key.lower().replace("-", "_"): str(value) for key, value in values.items()}
