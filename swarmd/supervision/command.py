"""What to execute for a worker, and with which environment."""

import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from swarmd.ipc.environment import (
    ALIVE_SECONDS,
    LISTENERS,
    LOCK_FD,
    ORPHAN_SECONDS,
    STATUS_FD,
)
from swarmd.supervision.environment import child_environment, with_import_path
from swarmd.supervision.exits import last_error
from swarmd.supervision.restarts import Limits

_IMPORT_SECONDS: Final = 10.0
_COPIED: Final = frozenset({"agent", "manager", "etcd", "names"})


@dataclass(frozen=True, slots=True)
class Command:
    """One worker's command line, how long it may take to stop, and what it inherits."""

    argv: tuple[str, ...]
    grace_seconds: float = 10.0
    listeners: tuple[int, ...] = ()
    """Descriptors of listening sockets that the worker gets."""
    module: str = ""
    """Where the template makes it, this module of the workers' that it is."""


GRACE_SECONDS: Final[Mapping[str, float]] = {
    "agent": 10.0,
    "manager": 8.0,
    "etcd": 6.0,
    "web": 3.0,
    "names": 2.0,
}


def worker_command(name: str) -> Command:
    """How the worker of this name is executed: by our own interpreter.

    -P, so that a directory named workers where swarmd happens to be started is not taken for ours.
    """
    module = f"workers.{name}"
    return Command(
        (sys.executable, "-P", "-m", module),
        GRACE_SECONDS[name],
        module=module if name in _COPIED else "",
    )


def import_error(command: Command, inherited: Mapping[str, str]) -> str:
    """What keeps this worker from being imported, in a line; empty where nothing does.

    A worker that ended without a report left its traceback in the log, where nobody may look.
    """
    *interpreter, flag, module = command.argv
    if flag != "-m":
        return ""
    check = f"import importlib; importlib.import_module({module + '.__main__'!r})"
    try:
        done = subprocess.run(  # noqa: S603  our own interpreter and module
            [*interpreter, "-c", check],
            env=with_import_path(inherited),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=_IMPORT_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return last_error(done.stderr) if done.returncode else ""


def worker_environment(
    inherited: Mapping[str, str],
    limits: Limits,
    status: int,
    lock: int,
    listeners: Sequence[int] = (),
) -> dict[str, str]:
    """A worker's own environment, and the ends of its pipes."""
    return {
        **child_environment(inherited),
        STATUS_FD: str(status),
        LOCK_FD: str(lock),
        ALIVE_SECONDS: str(limits.alive_period_seconds),
        ORPHAN_SECONDS: str(limits.orphan_seconds),
        LISTENERS: " ".join(map(str, listeners)),
    }
