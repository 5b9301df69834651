"""The command line and environment of each subprocess."""

import os
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from swarmd.ipc.environment import (
    ALIVE_SECONDS,
    LISTENERS,
    LOCK_FD,
    ORPHAN_SECONDS,
    STATUS_FD,
    USER_LISTENERS,
    WATCHED_PARENT,
)
from swarmd.launcher import IMPORT_ONLY, python_command
from swarmd.supervision.environment import child_environment
from swarmd.supervision.exits import last_error
from swarmd.supervision.worker_restarts import Limits

_IMPORT_SECONDS: Final = 10.0
_FORKED: Final = frozenset({"agent", "manager", "etcd", "names"})


@dataclass(frozen=True, slots=True)
class Command:
    """A subprocess's command line, stop grace period and inherited sockets."""

    argv: tuple[str, ...]
    grace_seconds: float = 10.0
    listeners: tuple[int, ...] = ()
    """The descriptors of the listening sockets to inherit."""
    module: str = ""
    """The module to run if the subprocess is forked from the template."""
    user_listeners: tuple[int, ...] = ()
    """The same as `listeners`, for user sockets."""


GRACE_SECONDS: Final[Mapping[str, float]] = {
    "agent": 10.0,
    "manager": 8.0,
    "etcd": 6.0,
    "web": 3.0,
    "names": 2.0,
}


def worker_command(name: str) -> Command:
    """Return the command that runs a subprocess with the current interpreter."""
    module = f"workers.{name}"
    return Command(
        python_command(module),
        GRACE_SECONDS[name],
        module=module if name in _FORKED else "",
    )


def import_error(command: Command, inherited: Mapping[str, str]) -> str:
    """Try to import the subprocess's module, and return the error or "" if there is none.

    A subprocess that fails this early cannot report the reason, which is then only in the log.
    """
    module = command.argv[-1]
    if command.argv != python_command(module):
        return ""
    try:
        result = subprocess.run(  # noqa: S603 - a fixed command line
            python_command(IMPORT_ONLY, f"{module}.__main__"),
            env=inherited,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=_IMPORT_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return last_error(result.stderr) if result.returncode else ""


def worker_environment(
    inherited: Mapping[str, str],
    limits: Limits,
    status: int,
    lock: int,
    listeners: Sequence[int] = (),
    *,
    user_listeners: Sequence[int] = (),
) -> dict[str, str]:
    """Return a subprocess's environment, including its descriptors and timeouts."""
    return {
        **child_environment(inherited),
        STATUS_FD: str(status),
        LOCK_FD: str(lock),
        ALIVE_SECONDS: str(min(limits.alive_period_seconds, limits.alive_seconds / 3)),
        ORPHAN_SECONDS: str(limits.orphan_seconds),
        WATCHED_PARENT: f"{os.getpid()} {limits.parent_seconds}",
        LISTENERS: " ".join(map(str, listeners)),
        USER_LISTENERS: " ".join(map(str, user_listeners)),
    }
