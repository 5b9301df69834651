"""Read /proc/PID/stat. See proc_pid_stat(5)."""

from pathlib import Path
from typing import Final

STATE: Final = 0
PARENT: Final = 1
FLAGS: Final = 6
START_TIME: Final = 19


def read(pid: int | str, proc: Path = Path("/proc")) -> list[bytes]:
    """Return the fields after the program's name, which can contain any byte. Raise OSError."""
    if fields := (proc / f"{pid}/stat").read_bytes().rpartition(b")")[2].split():
        return fields
    raise ProcessLookupError(pid)
