"""Find the main process of a running task, which is not always the one that was started.

supervisord imports this module, so it must use only the standard library.
"""

import contextlib
import os
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Final

from swarmd.system.processes import proc_stat
from workers.agent.executors.supervisor.cgroup import members_of
from workers.agent.executors.supervisor.leftovers import oldest_orphan
from workers.agent.executors.supervisor.messages import ProgramStatus
from workers.agent.executors.supervisor.plugin.child import Child

_SHELL: Final = "/bin/sh"


def exists(pid: int) -> bool:
    return os.path.exists(f"/proc/{pid}")  # noqa: PTH110 - never raises


def is_suspended(pid: int) -> bool:
    with contextlib.suppress(OSError):
        return proc_stat.read(pid)[proc_stat.STATE] == b"T"
    return False


def find(status: ProgramStatus, *, sandbox: bool) -> int:
    """Return the host's PID of the main process.

    An announced PID counts only while it belongs to the task, because root sends signals to it.
    """
    members = members_of(Path(status.cgroups[0]).parent) if status.cgroups else []
    if announced := status.announced_pid:
        for pid in members or _if_in_session(announced, status.pid):
            if _as_seen_by_task(pid, sandbox=sandbox) == announced:
                return pid
    return oldest_orphan(members) if members and not exists(status.pid) else status.pid


def shell_command(command: str, context: Child, status: ProgramStatus) -> Child:
    """Describe a process that runs a reload or stop command in a task's context."""
    task = context.settings
    pid = find(status, sandbox=task.sandbox)
    variables = {"MAINPID": str(_as_seen_by_task(pid, sandbox=task.sandbox) or "")}
    return replace(
        context,
        settings=replace(task, file=_SHELL, argv=[_SHELL, "-c", command]),
        marks=context.marks | variables,
        sees_mounts_of=context.sees_mounts_of and (status.pid if exists(status.pid) else pid),
    )


def _if_in_session(pid: int, member: int) -> Collection[int]:
    with contextlib.suppress(OSError):
        if os.getsid(pid) == os.getsid(member):
            return (pid,)
    return ()


def _as_seen_by_task(pid: int, *, sandbox: bool) -> int | None:
    if not sandbox:
        return pid
    with contextlib.suppress(OSError, IndexError):
        status = Path(f"/proc/{pid}/status").read_bytes()
        return int(status.partition(b"\nNSpid:")[2].partition(b"\n")[0].split()[1])
    return None
