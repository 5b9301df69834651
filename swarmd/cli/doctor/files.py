"""Check that the files that swarmd has installed still exist. Their content belongs to the user."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmd.cli.doctor.findings import Finding, error, ok, warning
from swarmd.config import NodeConfig
from swarmd.ctl.boot import personal_unit
from swarmd.ctl.supervisord import leaving
from swarmd.state import locations
from swarmd.state.stack_units import StackUnit, drop_in_path, needrestart_path
from swarmd.state.state_dir import StateDir

_INSTALLATION: Final = Path("/opt/swarmd")
_UNITS: Final = ("swarmd.service", "swarmd-resume.service")
_NEEDRESTART: Final = Path("/etc/needrestart/conf.d/swarmd.conf")
_NO_BOOT: Final = "systemd cannot start the node"
_RESTARTS: Final = "needrestart may restart every program"


def check_files(config: NodeConfig) -> Iterator[Finding]:
    """Report each missing unit, drop-in and needrestart file."""
    state_dir = config.state_dir
    findings = [*check_units(state_dir), *_check_stacks(StateDir(state_dir))]
    if _is_installed(state_dir):
        findings += _check(_NEEDRESTART, _RESTARTS, _install_command())
    yield from findings or [ok("no unit or drop-in is missing")]


def check_units(state_dir: Path) -> Iterator[Finding]:
    """Report the missing units of the node itself."""
    if personal_unit.is_personal(state_dir) and personal_unit.is_expected():
        yield from _check(personal_unit.path(), _NO_BOOT, "swarmd start")
    if _is_installed(state_dir):
        directory = Path("/usr/lib" if _is_packaged() else "/etc", "systemd/system")
        for name in _UNITS:
            yield from _check(directory / name, _NO_BOOT, _install_command())


def _check_stacks(state_dir: StateDir) -> Iterator[Finding]:
    for moved in leaving.find(state_dir):  # a record can outlast its stack
        if unit := StackUnit.read(state_dir, moved.settings.stack):
            if unit.has_lost_drop_in:
                message = f"{drop_in_path(unit.name)} is missing, so its unit starts supervisord"
                yield error(message, _describe_fix(unit.deploy_command))
            yield from _check(needrestart_path(unit.name), _RESTARTS, unit.deploy_command)


def _check(path: Path, effect: str, command: str) -> Iterator[Finding]:
    if not os.path.lexists(path):
        yield warning(f"{path} is missing, so {effect}", _describe_fix(command))


def _describe_fix(command: str) -> str:
    return f"run `{command}`, and make your configuration management keep the file"


def _is_installed(state_dir: Path) -> bool:
    """Return whether this is the node of the Debian package or of deploy/install."""
    is_release = Path(sys.prefix).resolve().is_relative_to(_INSTALLATION.resolve())
    return is_release and str(state_dir) == locations.SYSTEM.state_dir


def _is_packaged() -> bool:
    return (_INSTALLATION / "packaged").exists()


def _install_command() -> str:
    return "apt reinstall ./swarmd_*.deb" if _is_packaged() else "deploy/install"
