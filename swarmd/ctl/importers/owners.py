"""Determine the user that a program runs as if its configuration names none.

Such a program runs as the owner of its crontab or process manager. A service without `user` would
run as the node's user instead, which is usually root.
"""

import contextlib
import os
import pwd
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from swarmd.ctl.importers.directives import Notice
from swarmd.ctl.importers.sources import Location
from swarmd.rules.runtime.host_tasks import DEFAULT_PATH

ROOT: Final = ("root", "0")
CRONTABS: Final = Path("/var/spool/cron/crontabs")


class Owner(NamedTuple):
    """A user name. If it was inferred, `evidence` describes how."""

    name: str
    evidence: str = ""

    def notices(self, file: str) -> list[Notice]:
        """Return a warning if the name was inferred."""
        text = (
            f"programs without a user run as {self.name} ({self.evidence});"
            " use --run-as USER if they ran as another user"
        )
        return [Notice(Location(file), text)] if self.evidence else []


def resolve(run_as: str, path: Path | None) -> Owner:
    """Return `run_as`, or infer the owner of a file or standard input, preferring non-root."""
    if run_as:
        return Owner(run_as)
    if path is not None:
        uid = path.stat().st_uid
        # Units in /etc/systemd/user belong to root but run as each user.
        is_system_file = path.resolve().is_relative_to("/etc") and not path.match("systemd/user/*")
        if uid or is_system_file:
            return Owner(user_name(uid), "the owner of the file")
    if os.getuid() == 0 and (name := os.environ.get("SUDO_USER")):
        return Owner(name, "the user who ran sudo")
    return Owner(user_name(os.getuid()), "the current user")


def find_crontab(text: str) -> str:
    """Return the user whose crontab this is, as after `crontab -u USER -l`, or "" if unknown."""
    with contextlib.suppress(OSError, ValueError):
        texts = {path.name: path.read_text(errors="replace") for path in CRONTABS.iterdir()}
        # The stored file begins with comments that `crontab -l` omits.
        (name,) = (name for name in texts if f"\n{texts[name]}".endswith(f"\n{text}"))
        return name
    return ""


def basic_variables(user: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that differ between shells, as the old daemon saw them or would have."""
    defaults = {"PATH": DEFAULT_PATH, "USER": user, "LOGNAME": user}
    with contextlib.suppress(KeyError):  # the file may come from another host
        defaults["HOME"] = pwd.getpwnam(user).pw_dir
    return {name: environment.get(name, value) for name, value in defaults.items()}


def user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
