"""A number that a process passes on to all of its descendants.

It is stored as RLIMIT_LOCKS, which Linux does not enforce. Unlike the environment or the parent,
a limit survives daemonizing and a new process title.
"""

import contextlib
import re
import resource
from pathlib import Path
from typing import Final

_RLIMIT_LOCKS: Final = 10
_LIMIT: Final = re.compile(r"Max file locks +(\d+)")


def get_mark(pid: int | str = "self") -> int:
    """Return the mark of a process, or -1 if it has none."""
    with contextlib.suppress(OSError):
        if limit := _LIMIT.search(Path(f"/proc/{pid}/limits").read_text()):
            return int(limit[1])
    return resource.RLIM_INFINITY


def set_mark(mark: int) -> None:
    """Mark this process and its future descendants, unless the hard limit forbids it."""
    with contextlib.suppress(ValueError):
        resource.setrlimit(_RLIMIT_LOCKS, (mark, resource.RLIM_INFINITY))
