"""The file system as the systemd unit of a supervisord.conf stack lets its processes see it.

The endpoint enters this view. The node writes logs and creates sockets from outside it, and so
checks each path first.
"""

import errno
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from swarmd.state.stack_units import StackUnit
from swarmd.state.state_dir import StateDir
from swarmd.system.files import trusted_paths
from swarmd.system.files.trusted_paths import UnsafePathError
from swarmd.system.sandbox import mount_plan, path_rules
from swarmd.system.sandbox.mount_plan import FROM_HOST, PathRule, RuleKind


def log_directory(state_dir: StateDir, stack: str, *, is_nodes_user: bool) -> Path:
    """Return the place of AUTO logs without `childlogdir`. Fixed names in /tmp are not safe."""
    if is_nodes_user:
        return state_dir.root / "childlogs" / stack
    return Path(f"/var/log/swarmd-{stack}")


class UnitView:
    """It has no rules, and allows every path, if the stack has no unit that restricts any."""

    def __init__(self, state_dir: StateDir, record: StackUnit | None) -> None:
        self.rules = list(_rules(record.defaults)) if record else []
        self._unit = record.name if record else ""
        if record and self.rules:
            for is_nodes_user in (True, False):
                path = str(log_directory(state_dir, record.stack, is_nodes_user=is_nodes_user))
                self.rules += path_rules.optional(RuleKind.HOST, [path])
        mounts = (rule for rule in self.rules if rule.kind != RuleKind.LINK)
        self._by_real_path = {_resolve(rule.target): rule for rule in mounts}

    def check(self, path: str, *, writes: bool = True) -> None:
        """Raise UnsafePathError unless the unit's processes can use the host's file at `path`."""
        if not self.rules:
            return
        real_path = f"{os.path.realpath(path)}/"
        above = [name for name in self._by_real_path if mount_plan.is_inside(real_path, name)]
        if not above:
            return
        rule = self._by_real_path[max(above, key=len)]
        if rule.kind not in FROM_HOST or rule.source not in ("", rule.target):
            raise UnsafePathError(errno.EPERM, f"{self._unit} hides it; choose another path")
        if writes and rule.read_only and not Path(real_path).is_char_device():
            raise UnsafePathError(
                errno.EPERM,
                f"{self._unit} makes it read-only; choose another path, or add it to the unit's"
                " ReadWritePaths=",
            )


def _resolve(path: str) -> str:
    try:
        return trusted_paths.resolve(path)
    except OSError:  # No process starts with such a rule.
        return path


def _rules(defaults: Mapping[str, Any]) -> Iterator[PathRule]:
    """Convert the Compose keys in a unit's record."""
    options = defaults.get("x-swarmd", {})
    yield from path_rules.system(
        read_only="read_only" in defaults, private_devices="private_devices" in options
    )
    writable, read_only, hidden = (
        filter(None, options.get(name, "").split(","))
        for name in ("writable_path", "read_only_path", "hidden_path")
    )
    yield from path_rules.listed(writable, read_only, hidden)
    for volume in defaults.get("volumes", ()):
        yield PathRule(RuleKind.BIND, volume["target"], volume["source"], bool(volume["read_only"]))
    for entry in defaults.get("tmpfs", ()):
        target, _, text = entry.partition(":")
        words = text.split(",")
        yield PathRule(
            RuleKind.TMPFS,
            target,
            read_only="ro" in words,
            options=",".join(word for word in words if "=" in word),
            executable="noexec" not in words,
        )
