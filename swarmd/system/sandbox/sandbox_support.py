"""Find out whether this host can confine host processes, by trying the system calls."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from swarmd.system.sandbox import landlock, namespaces


class Obstacle(NamedTuple):
    """The reason why a protection is unavailable."""

    cause: str
    fix: str
    allows_mounts: bool = False
    """Whether everything except `--sandbox` is available."""


NOT_ROOT: Final = Obstacle("the node does not run as root", "run it as root")


def find_obstacle() -> Obstacle | None:
    """Return what prevents a sandbox, or None."""
    if os.geteuid():
        return NOT_ROOT
    with ThreadPoolExecutor(1) as thread:  # The namespaces end with the thread.
        try:
            return thread.submit(_try_sandbox).result()
        except RuntimeError as error:
            return Obstacle(str(error), "raise the node's process limit")


def _try_sandbox() -> Obstacle | None:
    fix = "allow CAP_SYS_ADMIN and namespaces in the node's unit or container"
    try:
        namespaces.create(namespaces.MOUNT)
        mount = namespaces.new_mount("tmpfs", "", 0)
        try:
            namespaces.restrict_tree(mount, namespaces.READ_ONLY)
        finally:
            os.close(mount)
    except OSError as error:
        if error.errno == errno.ENOSYS:
            return Obstacle("the kernel is older than Linux 5.12", "upgrade it")
        return Obstacle(f"cannot create a mount namespace: {error.strerror}", fix)
    try:
        namespaces.create(namespaces.PID | namespaces.IPC)
        os.close(namespaces.new_mount("proc", "", namespaces.READ_ONLY))
    except OSError as error:
        return Obstacle(f"cannot create a PID namespace: {error.strerror}", fix, allows_mounts=True)
    if landlock.version() < landlock.MIN_VERSION:
        return Obstacle(
            "Landlock is disabled or too old",
            "use Linux 5.19 or later, with landlock in the lsm= boot parameter",
            allows_mounts=True,
        )
    return None
