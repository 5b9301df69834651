"""Find out whether a node without a system unit starts at boot, and say how to make it."""

import os
import re
import shlex
import subprocess
from pathlib import Path
from typing import Final

from swarmd.ctl.boot import personal_unit
from swarmd.launcher import swarmd_command
from swarmd.state import locations

_VARIABLES: Final = ("XDG_CONFIG_HOME", "XDG_STATE_HOME")  # cron does not set them
_CRONTAB_SECONDS: Final = 5


def personal_warning() -> str:
    """Return a warning if nothing starts the personal node at boot, or else ""."""
    state_dir = Path(locations.personal().state_dir)
    if personal_unit.starts_at_boot() or is_in_crontab(state_dir):
        return ""
    from swarmd.ctl.boot import node_sections  # noqa: PLC0415 - loads supervisor

    if node_sections.find(state_dir):
        return ""
    return f"your programs will not return after a reboot, until you run:\n  {fix(state_dir)}"


def fix(state_dir: Path) -> str:
    """Return the command after which a node without a system unit starts at boot."""
    has_unit = personal_unit.is_personal(state_dir) and personal_unit.is_installed()
    if has_unit and not (personal_unit.is_enabled() and personal_unit.is_lingering()):
        steps = [] if personal_unit.is_enabled() else ["systemctl --user enable swarmd"]
        if not personal_unit.is_lingering():
            linger = f"sudo loginctl enable-linger {personal_unit.account().pw_name}"
            # At shutdown, systemd sends SIGHUP to the programs that are still in a login session.
            steps = [linger, *steps, "swarmd stop --tasks", "swarmd start"]
        return " && ".join(steps)
    variables = [f"{name}={os.environ[name]}" for name in _VARIABLES if name in os.environ]
    is_default = str(state_dir) == locations.default().state_dir
    words = [*(["env", *variables] if variables else []), *swarmd_command(), "start"]
    line = shlex.join(words if is_default else [*words, "--state-dir", str(state_dir)])
    entry = shlex.quote("@reboot " + line.replace("%", r"\%"))
    return f"(crontab -l || true; echo {entry}) | crontab -"


def is_in_crontab(state_dir: Path) -> bool:
    """Return whether the user's crontab starts this node at boot."""
    try:
        text = subprocess.check_output(
            ["crontab", "-l"],  # noqa: S607
            stderr=subprocess.DEVNULL,
            errors="replace",
            timeout=_CRONTAB_SECONDS,
        )
    except (OSError, subprocess.SubprocessError):
        return False
    for options in re.findall(r"(?m)^\s*@reboot\s.*swarmd['\"]? +start\b(?! +[A-Za-z])(.*)", text):
        named = re.search(r"""\s(?:--state-dir|-d)[=\s]+(?:'([^']*)|"([^"]*)|(\S+))""", options)
        path = "".join(named.groups("")) if named else locations.default().state_dir
        expanded = os.path.expanduser(os.path.expandvars(path))  # noqa: PTH111 - never raises
        if os.path.realpath(expanded) == os.path.realpath(state_dir):
            return True
    return False
