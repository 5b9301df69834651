"""Process-wide settings that each of a node's processes applies at startup."""

import os
import resource
import signal
from pathlib import Path
from typing import Final

from swarmd.errors import CannotBootError
from swarmd.system.libc import LIBC
from swarmd.system.processes.process_rights import RLIMIT_LOCKS

MAX_OPEN_FILES: Final = 65536  # matches minfds in supervisord.conf; tasks inherit it
_OTHERS_WRITE: Final = 0o022
_SET_DUMPABLE: Final = 4  # PR_SET_DUMPABLE of prctl(2)
_ARENA_MAX: Final = -8  # M_ARENA_MAX of mallopt(3)
_MIN_LIMITS: Final = {
    "AS": 2 << 30,
    "CPU": resource.RLIM_INFINITY,  # Any limit ends supervisord, and its tasks, in the end.
    "DATA": 1 << 30,
    "FSIZE": 64 << 20,
    "LOCKS": resource.RLIM_INFINITY,  # It holds the marks of tasks.
    "NOFILE": 256,
    "NPROC": 200,  # matches minprocs in supervisord.conf
    "STACK": 1 << 20,
}


def require_limits() -> None:
    """Raise the soft limits that are too low. Raise CannotBootError for any other restriction."""
    if not Path("/proc/meminfo").exists():
        raise CannotBootError("/proc shows only processes: remove ProcSubset=pid or subset=pid")
    for name, minimum in _MIN_LIMITS.items():
        kind = RLIMIT_LOCKS if name == "LOCKS" else getattr(resource, f"RLIMIT_{name}")
        soft, hard = resource.getrlimit(kind)
        if _is_below(hard, minimum):
            needed = "unlimited" if minimum == resource.RLIM_INFINITY else f"at least {minimum}"
            raise CannotBootError(
                f"the resource limit {name.lower()} is {hard}, but must be {needed}: raise it with"
                f" ulimit, in limits.conf, or with Limit{name}= in the unit"
            )
        if _is_below(soft, minimum):
            resource.setrlimit(kind, (hard, hard))


def _is_below(limit: int, minimum: int) -> bool:
    return limit != resource.RLIM_INFINITY and (
        limit < minimum or minimum == resource.RLIM_INFINITY
    )


def configure_process() -> None:
    """Set the open file limit, umask, signals and number of malloc arenas, and disable core dumps.

    The open file limit is only raised as far as the hard limit allows.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = MAX_OPEN_FILES if hard == resource.RLIM_INFINITY else min(MAX_OPEN_FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < limit:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
    # A core dump would contain the unlock key and the CA key. root can still attach a debugger.
    LIBC.prctl(_SET_DUMPABLE, 0, 0, 0, 0)
    # Each thread would get its own malloc arena, and each arena retains its peak size.
    if hasattr(LIBC, "mallopt"):
        LIBC.mallopt(_ARENA_MAX, 1)
    os.umask(os.umask(_OTHERS_WRITE) | _OTHERS_WRITE)
    for number in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:
        if signal.getsignal(number) is signal.SIG_IGN:  # Helper programs would inherit that.
            signal.signal(number, signal.SIG_DFL)
