"""The options saved by `swarmd start` and `swarmd join`, which apply to every later start.

They are stored as SWARMD_* variables in STATE_DIR/supervisord.conf.
The node's parent process imports this module, so it must not import supervisor.
"""

import configparser
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import click

from swarmd.config import flag_name
from swarmd.rpc.sockets import is_local_address
from swarmd.state.state_dir import StateDir, supervisord_socket
from swarmd.system.escaping import from_supervisor_value

PROGRAM: Final = "swarmd"
ADVERTISED: Final = "SWARMD_ADVERTISE_REMOTE_API"
FORCE_NEW_CLUSTER: Final = "SWARMD_FORCE_NEW_CLUSTER"
STATE_DIR: Final = "SWARMD_STATE_DIR"
OWN_HOST: Final = "advertises_own_host"
_FIRST_START_ONLY: Final = ("SWARMD_ROOT_CA_CERT", "SWARMD_ROOT_CA_KEY")  # the files may be gone


def conf_path(state_dir: StateDir) -> Path:
    """Return the path of the generated supervisord configuration."""
    return state_dir.root / "supervisord.conf"


def options_before(state_dir: StateDir) -> dict[str, str]:
    """Return all variables of the last start."""
    text = _setting(state_dir, f"program:{PROGRAM}", "environment")
    pairs = re.findall(r'(\w+)="([^"]*)"', text)
    return {name: from_supervisor_value(value) for name, value in pairs}


def last_options(state_dir: StateDir) -> dict[str, str]:
    """Return the saved options that still apply."""
    expired = {FORCE_NEW_CLUSTER, STATE_DIR}
    if state_dir.root_ca.exists():
        expired.update(_FIRST_START_ONLY)
    advertised_host = _setting(state_dir, PROGRAM, OWN_HOST)
    if advertised_host and not is_local_address(advertised_host):
        expired.add(ADVERTISED)  # the host has lost this address
    return {name: value for name, value in options_before(state_dir).items() if name not in expired}


def supervised_options(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the saved options if the state directory's own supervisord started this process.

    The systemd unit's supervisord reads its configuration from /etc, so it does not pass them.
    """
    url = environment.get("SUPERVISOR_SERVER_URL")
    if not url or environment.get("SUPERVISOR_PROCESS_NAME") != PROGRAM:
        return {}
    socket = Path(url.removeprefix("unix://"))
    state_dir = StateDir(Path(environment.get(STATE_DIR, socket.parent)))
    return last_options(state_dir) if socket == supervisord_socket(state_dir.root) else {}


def flags(names: Iterable[str]) -> str:
    """Format option or variable names as a list of flags."""
    return ", ".join(sorted(map(flag_name, names)))


def _setting(state_dir: StateDir, section: str, key: str) -> str:
    conf = configparser.RawConfigParser()
    try:
        conf.read(conf_path(state_dir), encoding="utf-8")
    except (configparser.Error, UnicodeError) as error:
        # The default options may be less safe than the lost ones.
        raise click.ClickException(
            f"{conf_path(state_dir)} is damaged, so the saved options are unknown: run `swarmd"
            " start --forget-options` with the options that swarmd needs"
        ) from error
    return conf.get(section, key, fallback="")
