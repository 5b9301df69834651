"""Count the processes of a task that the kernel's OOM killer has ended."""

import contextlib
from collections.abc import Iterable
from pathlib import Path


def count(cgroups: Iterable[Path]) -> int:
    """Return the counter of the memory cgroup (v1 or v2) among these, or 0 if there is none."""
    for cgroup in cgroups:
        for name in ("memory.events", "memory.oom_control"):
            with contextlib.suppress(OSError, ValueError):
                words = (cgroup / name).read_text().split()
                return int(words[words.index("oom_kill") + 1])
    return 0


def describe(kills: int) -> str:
    subject = "1 child process was" if kills == 1 else f"{kills} child processes were"
    return f"out of memory: {subject} killed"
