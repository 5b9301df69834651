"""Find and control the systemd unit that runs the node of a state directory."""

import configparser
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from supervisor import datatypes

from swarmd.cli.last_options import PROGRAM, STATE_DIR
from swarmd.errors import UnavailableError
from swarmd.state.state_dir import StateDir, supervisord_socket
from swarmd.state.supervisord_files import relocated_conf
from swarmd.system.units import show_unit, systemctl

UNIT: Final = "swarmd.service"
_PROPERTIES: Final = "ActiveState,UnitFileState,MainPID,NotifyAccess,StatusText,ExecStart"


@dataclass(frozen=True, slots=True)
class UnitConfig:
    """The locations set in the unit's supervisord configuration."""

    path: Path
    state_dir: StateDir
    configured_socket: Path

    @property
    def socket(self) -> Path:
        """The socket in use, which differs after a start on a read-only disk."""
        root = self.state_dir.root
        return supervisord_socket(root) if relocated_conf(root) else self.configured_socket

    @classmethod
    def read(cls, path: Path) -> Self:
        """Parse a supervisord.conf. Raise UnavailableError if it is missing or invalid."""
        conf = configparser.RawConfigParser(inline_comment_prefixes=(";", "#"), strict=False)
        try:
            text = path.read_text(encoding="utf-8-sig")
            conf.read_string(text.replace("%(here)s", str(path.parent)))
            socket = Path(conf.get("unix_http_server", "file"))
            environment = conf.get(f"program:{PROGRAM}", "environment", fallback="")
            variables = datatypes.dict_of_key_value_pairs(environment)
        except (OSError, ValueError, configparser.Error) as error:
            raise UnavailableError(f"cannot read {path}: {error}") from error
        command = conf.get(f"program:{PROGRAM}", "command", fallback="")
        flag = re.search(r"\s(?:--state-dir|-d)[=\s]+[\"']?([^\s\"']+)", command)
        root = flag[1] if flag else variables.get(STATE_DIR, socket.parent)
        return cls(path, StateDir(Path(root)), socket)


@dataclass(frozen=True, slots=True)
class Unit:
    """The state of the unit at the time of the query."""

    config: UnitConfig
    active_state: str
    enabled: bool
    main_pid: int
    notify_access: str
    status_text: str


def installed_unit() -> Unit | None:
    """Return the unit, or None if systemd is not running or has no usable swarmd unit."""
    try:
        properties = show_unit(f"--property={_PROPERTIES}", UNIT)
        conf = re.search(r" (?:--configuration|-c)[= ](\S+)", properties.get("ExecStart", ""))
        if conf is None:
            return None
        config = UnitConfig.read(Path(conf[1]))
    except UnavailableError:
        return None
    return Unit(
        config=config,
        active_state=properties.get("ActiveState", ""),
        enabled=properties.get("UnitFileState") == "enabled",
        main_pid=int(properties.get("MainPID", 0)),
        notify_access=properties.get("NotifyAccess", ""),
        status_text=properties.get("StatusText", ""),
    )


def find_unit(state_dir: StateDir) -> Unit | None:
    """Return the unit if it is installed for this state directory."""
    unit = installed_unit()
    return (
        unit if unit and unit.config.state_dir.root.resolve() == state_dir.root.resolve() else None
    )


def start_unit(timeout: float) -> None:
    """Start the unit. If that fails, raise UnavailableError with the node's error."""
    try:
        systemctl("start", UNIT, timeout=timeout)
    except subprocess.TimeoutExpired:
        return  # the job continues, and the caller reports what the node is waiting for
    except UnavailableError as error:
        unit = installed_unit()
        if unit is None or not unit.status_text:
            raise
        retry = " (systemd will retry)" if unit.active_state == "activating" else ""
        raise UnavailableError(unit.status_text + retry) from error
