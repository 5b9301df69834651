"""Control and query systemd units."""

import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarmd.errors import UnavailableError
from swarmd.system.files.flushing import STALL_SECONDS, flush

_STATE_SECONDS: Final = 5.0


def systemctl(*arguments: str, timeout: float | None = None) -> str:
    """Run systemctl and return its output. Raise UnavailableError if it fails."""
    command, environment = ["systemctl", *arguments], dict(os.environ)
    if "--user" in arguments:  # cron sets neither variable, and `su` keeps another user's
        environment["XDG_RUNTIME_DIR"] = f"/run/user/{os.geteuid()}"
        environment.pop("DBUS_SESSION_BUS_ADDRESS", None)
    try:
        result = subprocess.run(  # noqa: S603
            command,
            env=environment,
            capture_output=True,
            errors="replace",
            timeout=timeout,
            check=False,
        )
    except OSError as error:
        raise UnavailableError(f"cannot run systemctl: {error.strerror}") from error
    if result.returncode:
        raise UnavailableError(f"`{' '.join(command)}` failed: {result.stderr.strip()}")
    if "enable" in arguments or "disable" in arguments:  # systemd does not sync the links
        flush_links(arguments)
    return result.stdout


def flush_links(arguments: Sequence[str] = (), seconds: float = STALL_SECONDS) -> None:
    """Sync the links that enable the units of the systemd that systemctl's arguments select."""
    directory = Path("/etc/systemd/system")
    if "--user" in arguments:
        user = "".join(re.findall(r"--machine=(\S+)@", " ".join(arguments)))
        directory = Path(os.path.expanduser(f"~{user}/.config/systemd/user"))  # noqa: PTH111
    links = (*directory.glob("*.wants"), *directory.glob("*.requires"))
    flush(directory, *links, seconds=seconds)


def is_host_stopping() -> bool:
    """Return whether systemd is shutting down or rebooting the host."""
    try:
        state = systemctl("show", "--property=SystemState", timeout=_STATE_SECONDS)
    except (UnavailableError, subprocess.TimeoutExpired):
        return False
    return "SystemState=stopping" in state.splitlines()


def show_unit(*arguments: str) -> dict[str, str]:
    """Return the properties of a unit, or none without systemd."""
    try:
        return dict(line.partition("=")[::2] for line in systemctl("show", *arguments).splitlines())
    except UnavailableError:
        return {}
