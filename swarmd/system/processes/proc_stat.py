"""Read /proc/PID/stat. See proc_pid_stat(5)."""

import contextlib
from pathlib import Path
from typing import Final

STATE: Final = 0
PARENT: Final = 1
FLAGS: Final = 6
THREADS: Final = 17
START_TIME: Final = 19
UNAVAILABLE: Final = (FileNotFoundError, ProcessLookupError, PermissionError)
"""The errors for a process that has exited or is hidden."""


def read(pid: int | str, proc: Path = Path("/proc")) -> list[bytes]:
    """Return the fields after the program's name, which can contain any byte. Raise OSError."""
    if fields := (proc / f"{pid}/stat").read_bytes().rpartition(b")")[2].split():
        return fields
    raise ProcessLookupError(pid)


def start_time(pid: int) -> bytes | None:
    """Return the start time of a process, or None if all its threads have exited."""
    with contextlib.suppress(*UNAVAILABLE):
        fields = read(pid)
        if fields[STATE] not in b"ZX" or int(fields[THREADS]) > 1:
            return fields[START_TIME]
    return None


def is_suspended(pid: int) -> bool:
    with contextlib.suppress(OSError):
        return read(pid)[STATE] == b"T"
    return False
