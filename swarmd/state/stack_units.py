"""The record of the systemd unit that controls a supervisord.conf stack on this host.

It is a local file, because a boot and the removal of swarmd need it without a manager.
"""

import contextlib
import json
from dataclasses import asdict, dataclass, field
from typing import Any, Final, Self

from swarmd.state.state_dir import StateDir, make_directory, remove_file, update_file

_SUFFIX: Final = ".v1.json"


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

    def save(self, state_dir: StateDir) -> None:
        make_directory(state_dir.stack_units)
        data = json.dumps(asdict(self), sort_keys=True).encode()
        update_file(state_dir.stack_units / f"{self.stack}{_SUFFIX}", data)

    def delete(self, state_dir: StateDir) -> None:
        remove_file(state_dir.stack_units / f"{self.stack}{_SUFFIX}")
