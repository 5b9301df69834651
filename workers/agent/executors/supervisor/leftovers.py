"""Clean up the processes that tasks leave behind.

Processes are identified by marker variables in their environment. This is the fallback for hosts
without usable cgroups, which are more reliable. The module runs inside supervisord and must use
only the standard library.
"""

import contextlib
import hashlib
import math
import os
import signal
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from swarmd.system.processes import proc_stat
from workers.agent.executors.supervisor.cgroup import CgroupTree

TASK_VARIABLE: Final = "SWARMD_TASK_ID"
INSTANCE_VARIABLE: Final = "SWARMD_SUPERVISOR"
_SWEEP_TIMEOUT: Final = 2.0


def instance_id(address: str) -> str:
    """Return the marker value for tasks of the supervisord at this server URL."""
    return hashlib.sha256(address.encode()).hexdigest()[:12]


def find_processes(instance: str) -> Iterator[tuple[int, str]]:
    """Yield the PID and task ID of every process started by this supervisord's tasks."""
    marker = f"{INSTANCE_VARIABLE}={instance}".encode()
    prefix = f"{TASK_VARIABLE}=".encode()
    for pid in _pids():
        try:
            environment = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        except OSError:
            continue  # The process exited or belongs to another user.
        if marker in environment:
            ids = [entry[len(prefix) :] for entry in environment if entry.startswith(prefix)]
            yield pid, ids[0].decode(errors="replace") if ids else ""


def _kill_processes(instance: str) -> bool:
    """Kill the processes of all tasks, and return whether there were any."""
    found = False
    for pid, _ in find_processes(instance):
        found = True
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)
    return found


def orphans(pids: Iterable[int]) -> set[int]:
    """Return the PIDs whose parent is not in `pids`."""
    parents = {pid: _read_stat(pid, proc_stat.PARENT) for pid in pids}
    return {pid for pid, parent in parents.items() if parent not in parents}


def oldest_orphan(pids: Iterable[int]) -> int:
    """Return the orphan that started first. PIDs wrap around, so it need not be the lowest."""
    return min(
        orphans(pids), key=lambda pid: (_read_stat(pid, proc_stat.START_TIME) or math.inf, pid)
    )


def _read_stat(pid: int, index: int) -> int:
    try:
        return int(proc_stat.read(pid)[index])
    except OSError:
        return 0  # The process has just exited.


def sweep(instance: str, tree: CgroupTree) -> bool:
    """Kill all processes left by an earlier run. Return False if any outlast the timeout."""
    deadline = time.monotonic() + _SWEEP_TIMEOUT
    while time.monotonic() < deadline:
        groups = tree.leftovers()
        for group in groups:
            group.kill()
        removed = [group.remove() for group in groups]
        if not _kill_processes(instance) and all(removed):
            return True
        time.sleep(0.01)
    return False


def _pids() -> Iterator[int]:
    own_pid = os.getpid()
    for name in os.listdir("/proc"):  # noqa: PTH208 - Path objects would dominate the cost
        if name.isdigit() and int(name) != own_pid:
            yield int(name)
