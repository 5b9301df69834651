"""The files through which the agent passes leases to the guard, one for each task.

The content is written once. The deadline is the file's modification time, which can be changed
atomically and on a full disk. It is a reading of CLOCK_BOOTTIME, which includes the time spent in
suspend and is only valid until the next boot. This module uses only the standard library.
"""

import json
import os
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from swarmd.state.state_dir import PRIVATE_FILE

VERSION: Final = 1
SUFFIX: Final = ".lease"
LOCK_NAME: Final = "guard.lock"
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


@dataclass(frozen=True, slots=True)
class Terms:
    """The duration of a lease, and the way to stop its task."""

    task_id: str
    seconds: float
    grace_seconds: float
    """The time between the stop signal and the deadline."""
    engine_url: str
    container: str
    """The name of the container, or "" for a host process."""


def now() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def path_of(directory: Path, task_id: str) -> Path:
    return directory / f"{task_id}{SUFFIX}"


def write(path: Path, terms: Terms, deadline: float) -> None:
    """Create or replace a lease file. May raise OSError."""
    content = {"version": VERSION, "boot_id": _BOOT_ID.read_text(), "terms": asdict(terms)}
    temporary = path.with_suffix(".new")
    temporary.touch(PRIVATE_FILE)
    temporary.write_text(json.dumps(content))
    set_deadline(temporary, deadline)
    temporary.replace(path)


def read(path: Path) -> Terms | None:
    """Return the terms, or None if the file is missing, unsupported or from an earlier boot."""
    try:
        content = json.loads(path.read_text())
        if (content["version"], content["boot_id"]) == (VERSION, _BOOT_ID.read_text()):
            return Terms(**content["terms"])
    except (OSError, ValueError, LookupError, TypeError):
        pass
    return None


def set_deadline(path: Path, deadline: float) -> None:
    """Move the deadline. May raise OSError."""
    os.utime(path, (deadline, deadline))


def get_deadline(path: Path, terms: Terms) -> float:
    """Return the deadline, or 0 if the file is gone or another program has changed its time."""
    try:
        deadline = path.stat().st_mtime
    except OSError:
        return 0.0
    return deadline if deadline <= now() + terms.seconds else 0.0
