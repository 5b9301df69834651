"""Find and control the systemd unit that runs the node of a state directory."""

import configparser
import contextlib
import re
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from swarmd.cli.last_options import PROGRAM
from swarmd.ctl.boot import boot_advice, node_sections, personal_unit
from swarmd.errors import UnavailableError
from swarmd.state.state_dir import StateDir, supervisord_socket
from swarmd.state.supervisord_files import relocated_conf
from swarmd.system.service_managers.units import show_unit, systemctl

UNIT: Final = personal_unit.UNIT
_USER_MANAGER_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.2
_OBSTACLES: Final = (
    "PrivateNetwork",
    "PrivateUsers",
    "ProtectControlGroups",
    "ProtectKernelTunables",
    "RestrictNamespaces",
)
OBSTACLE_FIX: Final = f"remove those settings and reboot, or run the node under {UNIT}"
_PROPERTIES: Final = "ActiveState,UnitFileState,MainPID,StatusText,ExecStart"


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
        try:
            conf = node_sections.parse(path)
            socket = Path(conf.get("unix_http_server", "file"))
            section = dict(conf).get(f"program:{PROGRAM}")
            root = node_sections.state_dir_of(section or {}, socket.parent)
        except (OSError, ValueError, configparser.Error) as error:
            raise UnavailableError(f"cannot read {path}: {error}") from error
        return cls(path, StateDir(root), socket)


@dataclass(frozen=True, slots=True)
class Unit:
    """The state of the unit at the time of the query."""

    config: UnitConfig
    active_state: str
    enabled: bool
    main_pid: int
    status_text: str
    is_personal: bool = False
    """Whether it is a user unit, which cannot adopt a supervisord that is already running."""

    @property
    def command(self) -> str:
        return "systemctl --user" if self.is_personal else "systemctl"

    def control(self, verb: str, timeout: float | None = None) -> None:
        """Run a command of systemctl, or raise UnavailableError."""
        systemctl(*self.command.split()[1:], verb, UNIT, timeout=timeout)


def installed_unit() -> Unit | None:
    """Return the system unit, or None if systemd is not running or has no usable swarmd unit."""
    properties = show_unit(f"--property={_PROPERTIES}", UNIT)
    conf = re.search(r" (?:--configuration|-c)[= ](\S+)", properties.get("ExecStart", ""))
    return _describe(properties, Path(conf[1]), is_personal=False) if conf else None


def _user_unit() -> Unit | None:
    """Return the unit of the personal node, if the user's systemd can run it."""
    if not (personal_unit.is_installed() and personal_unit.is_lingering()):
        return None
    properties = show_unit("--user", f"--property={_PROPERTIES}", UNIT)
    if not properties.get("ExecStart"):
        return None
    return _describe(properties, personal_unit.configuration(), is_personal=True)


def _describe(properties: dict[str, str], conf: Path, *, is_personal: bool) -> Unit | None:
    try:
        config = UnitConfig.read(conf)
    except UnavailableError:
        return None
    return Unit(
        config=config,
        active_state=properties.get("ActiveState", ""),
        enabled=properties.get("UnitFileState") == "enabled",
        main_pid=int(properties.get("MainPID", 0)),
        status_text=properties.get("StatusText", ""),
        is_personal=is_personal,
    )


def find_unit(state_dir: StateDir) -> Unit | None:
    """Return the unit if it is installed for this state directory."""
    unit = installed_unit()
    if unit and unit.config.state_dir.root.resolve() == state_dir.root.resolve():
        return unit
    return _user_unit() if personal_unit.is_personal(state_dir.root) else None


def boot_entries(state_dir: StateDir) -> dict[str, str]:
    """Map each of swarmd's own ways that start the node at boot to the step that removes it."""
    entries = {}
    if (unit := find_unit(state_dir)) and unit.enabled:
        entries[UNIT] = f"run `{unit.command} disable swarmd`"
    if boot_advice.is_in_crontab(state_dir.root):
        entries["your crontab"] = "delete the line with `swarmd start` in `crontab -e`"
    return entries


def describe_obstacles(unit: str) -> str:
    """Name the settings of a supervisord's unit that would impair a node in it, or return ""."""
    properties = show_unit("--", unit)
    names = [name for name in _OBSTACLES if properties.get(name, "no") != "no"]
    allowed = properties.get("CapabilityBoundingSet")
    if allowed is not None and not {"cap_net_admin", "cap_sys_admin"} <= set(allowed.split()):
        names.append("CapabilityBoundingSet")
    if not names:
        return ""
    return (
        f"{unit} has {', '.join(f'{name}=' for name in names)}, which can break a node's networks,"
        " proxy, sandboxes and resource limits"
    )


def prepare_unit(state_dir: StateDir) -> Unit | None:
    """Like `find_unit`, but first give a personal node its unit."""
    unit = find_unit(state_dir)
    if not personal_unit.is_personal(state_dir.root) or (unit and not unit.is_personal):
        return unit
    if personal_unit.install():
        with contextlib.suppress(UnavailableError):  # the user's systemd reads it when it starts
            systemctl("--user", "daemon-reload")
    # At boot, a line in the crontab can run before the user's systemd.
    deadline = time.monotonic() + _USER_MANAGER_SECONDS
    while personal_unit.is_installed() and personal_unit.is_lingering():
        if (unit := _user_unit()) or time.monotonic() > deadline:
            break
        time.sleep(_POLL_SECONDS)
    return unit


def start_unit(unit: Unit, timeout: float) -> None:
    """Start the unit. If that fails, raise UnavailableError with the node's error."""
    try:
        unit.control("start", timeout)
    except subprocess.TimeoutExpired:
        return  # the job continues, and the caller reports what the node is waiting for
    except UnavailableError as error:
        failed = find_unit(unit.config.state_dir)
        if failed is None or not failed.status_text:
            raise
        retry = " (systemd will retry)" if failed.active_state == "activating" else ""
        raise UnavailableError(failed.status_text + retry) from error
