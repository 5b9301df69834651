"""Check whether a process has exited. `swarmd status` uses this, so it does not load asyncio."""

import os
import select

from swarmd.system import libc


def has_exited(pid: int) -> bool:
    """Return whether the process no longer exists or is a zombie."""
    try:
        descriptor = libc.pidfd_open(pid)
    except ProcessLookupError:
        return True
    try:
        return bool(select.select([descriptor], [], [], 0)[0])
    finally:
        os.close(descriptor)
