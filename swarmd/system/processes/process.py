"""Process-wide settings that each of a node's processes applies at startup."""

import os
import resource
from typing import Final

from swarmd.system.libc import LIBC

MAX_OPEN_FILES: Final = 65536  # matches minfds in supervisord.conf; tasks inherit it
_OTHERS_WRITE: Final = 0o022
_SET_DUMPABLE: Final = 4  # PR_SET_DUMPABLE of prctl(2)
_ARENA_MAX: Final = -8  # M_ARENA_MAX of mallopt(3)


def configure_process() -> None:
    """Set the open file limit, the umask and the number of malloc arenas, and disable core dumps.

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
