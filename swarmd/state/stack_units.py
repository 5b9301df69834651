"""The record of the systemd unit that controls a supervisord.conf stack on this host.

It is a local file, because a boot and the removal of swarmd need it without a manager.
"""

import contextlib
import json
import os
import shlex
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from swarmd.state.state_dir import StateDir, make_directory, remove_file, update_file

DROP_IN_NAME: Final = "swarmd.conf"
_SUFFIX: Final = ".v1.json"


def drop_in_path(unit: str, root: str = "/etc") -> Path:
    """Return the file. One below /run lasts until the next boot, and that in /etc hides it."""
    return Path(root, "systemd/system", f"{unit}.d", DROP_IN_NAME)


def read_drop_in(unit: str, root: str = "/etc") -> str:
    with contextlib.suppress(OSError):
        return drop_in_path(unit, root).read_text(errors="replace")
    return ""


def is_blocked(unit: str) -> bool:
    return "AssertPathExists" in read_drop_in(unit)


def needrestart_path(unit: str) -> Path:
    return Path(f"/etc/needrestart/conf.d/swarmd-{unit}.conf")


@dataclass(slots=True, kw_only=True)
class StackUnit:
    stack: str
    name: str
    uid: int
    """The unit's user, who owns the gate."""
    file: str
    predecessor: dict[str, Any]
    """How supervisord ran, for a deployment after the stack has been removed."""
    variables: dict[str, str | None] = field(default_factory=dict, repr=False)
    """The unit's variables at its last start. Those that it no longer sets are None."""
    fixed: list[str] = field(default_factory=list)
    """The variables that the unit does not override, such as those of --env-file."""
    defaults: dict[str, Any] = field(default_factory=dict)
    """The Compose keys that the unit's settings add to each program."""

    @classmethod
    def read(cls, state_dir: StateDir, stack: str) -> Self | None:
        with contextlib.suppress(OSError, ValueError, TypeError):
            return cls(**json.loads((state_dir.stack_units / f"{stack}{_SUFFIX}").read_bytes()))
        return None

    @classmethod
    def read_all(cls, state_dir: StateDir) -> list[Self]:
        paths = sorted(state_dir.stack_units.glob(f"*{_SUFFIX}"))
        return list(
            filter(None, (cls.read(state_dir, p.name.removesuffix(_SUFFIX)) for p in paths))
        )

    @property
    def has_lost_drop_in(self) -> bool:
        """Whether the unit runs supervisord again, as after a purge by configuration management."""
        return not any(os.path.lexists(drop_in_path(self.name, root)) for root in ("/etc", "/run"))

    @property
    def deploy_command(self) -> str:
        """The command that restores the unit's files."""
        return f"swarmd deploy {shlex.quote(self.file)}"

    def describe_loss(self) -> str:
        """Return the problem and its fix if the drop-in is missing, and otherwise ""."""
        if not self.has_lost_drop_in:
            return ""
        return (
            f"{self.name} has lost {drop_in_path(self.name)}, and no longer controls"
            f" stack {self.stack}: run `{self.deploy_command}`"
        )

    def save(self, state_dir: StateDir) -> None:
        make_directory(state_dir.stack_units)
        data = json.dumps(asdict(self), sort_keys=True).encode()
        update_file(state_dir.stack_units / f"{self.stack}{_SUFFIX}", data)

    def delete(self, state_dir: StateDir) -> None:
        remove_file(state_dir.stack_units / f"{self.stack}{_SUFFIX}")
