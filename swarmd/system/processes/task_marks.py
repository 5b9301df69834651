"""The mark that every process of a task inherits.

A process can leave its cgroup and session, and overwrite its environment. The mark is therefore the
soft value of RLIMIT_LOCKS, which Linux inherits and shows to everyone, but has not enforced since
2.4. It needs no record, so it still identifies a process after a crash of supervisord.

supervisord imports this module, so it must use only the standard library.
"""

import contextlib
import os
import re
import resource
import signal
import zlib
from pathlib import Path
from typing import Final, NamedTuple, Self

from swarmd.system.processes.process_rights import RLIMIT_LOCKS

TASK_VARIABLE: Final = "SWARMD_TASK_ID"
INSTANCE_VARIABLE: Final = "SWARMD_SUPERVISOR"
# Bit 62 distinguishes a mark from a real limit. The fields have 24, 32 and 6 bits.
_FLAG_SHIFT: Final = 62
_INSTANCE_SHIFT: Final = 38
_TASK_SHIFT: Final = 6
_INSTANCE_MASK: Final = 0xFFFFFF
_TASK_MASK: Final = 0xFFFFFFFF
_SIGNAL_MASK: Final = 0x3F
_LIMIT: Final = re.compile(rb"\nMax file locks +(\d+)")


class Mark(NamedTuple):
    """Checksums of a task's ID and of its supervisord's instance, which is 0 if it is unknown."""

    task: int
    instance: int
    stop_signal: int

    @classmethod
    def of(cls, task_id: str, instance: str = "", stop_signal: int = signal.SIGTERM) -> Self:
        task = zlib.crc32(os.fsencode(task_id))
        if not instance:
            return cls(task, 0, stop_signal)
        # A node in a container may have the same instance, and the host sees its processes.
        place = f"{instance} {Path('/proc/self/ns/pid').readlink()}"
        return cls(task, zlib.crc32(os.fsencode(place)) & _INSTANCE_MASK or 1, stop_signal)

    @property
    def limit(self) -> tuple[int, int, int]:
        """The resource, and its soft and hard limit."""
        owner = self.instance << _INSTANCE_SHIFT | self.task << _TASK_SHIFT
        return RLIMIT_LOCKS, 1 << _FLAG_SHIFT | owner | self.stop_signal - 1, resource.RLIM_INFINITY

    def covers(self, other: "Mark | None") -> bool:
        """Return whether a process with the other mark belongs to this task."""
        return bool(other and other.task == self.task and self.instance in (0, other.instance))


def read(pid: int) -> Mark | None:
    """Return the mark of a process. Raise ProcessLookupError if it has exited."""
    try:
        value = resource.prlimit(pid, RLIMIT_LOCKS)[0]
    except PermissionError:  # The file is readable for other users too, but ten times slower.
        value = 0
        with contextlib.suppress(FileNotFoundError, PermissionError):
            if match := _LIMIT.search(Path(f"/proc/{pid}/limits").read_bytes()):
                value = int(match[1])
    if value >> _FLAG_SHIFT != 1:
        return None
    return Mark(
        value >> _TASK_SHIFT & _TASK_MASK,
        value >> _INSTANCE_SHIFT & _INSTANCE_MASK,
        (value & _SIGNAL_MASK) + 1,
    )


def read_with_variables(pid: int) -> Mark | None:
    """Like `read`, but also for a task that the plugin of 0.8.0 has started without a mark.

    Reading the environment blocks if the process is stuck.
    """
    if mark := read(pid):
        return mark
    with contextlib.suppress(OSError):
        entries = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
        variables = dict(entry.partition("=")[::2] for entry in entries)
        if INSTANCE_VARIABLE in variables:
            return Mark.of(variables.get(TASK_VARIABLE, ""), variables[INSTANCE_VARIABLE])
    return None


def write(pid: int, mark: Mark) -> bool:
    """Mark a running process, and return whether that was possible."""
    number, *limits = mark.limit
    try:
        resource.prlimit(pid, number, (limits[0], limits[1]))
    except OSError:
        return False
    return True
