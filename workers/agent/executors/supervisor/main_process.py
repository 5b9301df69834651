"""Find the main process of a running task, which is not always the one that was started.

supervisord imports this module, so it must use only the standard library.
"""

import contextlib
import os
from dataclasses import replace
from pathlib import Path
from typing import Final

from swarmd.system.processes import cgroup_files, task_processes
from workers.agent.executors.supervisor.messages import ProgramStatus
from workers.agent.executors.supervisor.plugin.child import Child

_SHELL: Final = "/bin/sh"


def exists(pid: int) -> bool:
    return os.path.exists(f"/proc/{pid}")  # noqa: PTH110 - never raises


def cgroup_of(status: ProgramStatus) -> Path | None:
    return Path(status.cgroups[0]).parent if status.cgroups else None


def find(status: ProgramStatus, *, sandbox: bool) -> int:
    """Return the host's PID of the main process.

    An announced PID counts only while it belongs to the task, because root sends signals to it.
    """
    if not status.announced_pid and exists(status.pid):
        return status.pid
    members = task_processes.find(status.id, status.pid, cgroup_of(status))
    for pid in members:
        if _as_seen_by_task(pid, sandbox=sandbox) == status.announced_pid:
            return pid
    return (
        task_processes.oldest_orphan(members) if members and not exists(status.pid) else status.pid
    )


def if_trusted(pid: int, status: ProgramStatus) -> int:
    """Return the PID if a command may use its mounts and directory, or else 0.

    A process outside the cgroup may be another user's, with a copy of the task's mark.
    """
    cgroup = cgroup_of(status)
    return pid if cgroup is None or pid in cgroup_files.members(cgroup) else 0


def shell_command(command: str, context: Child, status: ProgramStatus) -> Child:
    """Describe a process that runs a reload or stop command in a task's context."""
    task = context.settings
    pid = find(status, sandbox=task.sandbox)
    variables = {"MAINPID": str(_as_seen_by_task(pid, sandbox=task.sandbox) or "")}
    return replace(
        context,
        settings=replace(task, file=_SHELL, argv=[_SHELL, "-c", command]),
        marks=context.marks | variables,
        sees_mounts_of=context.sees_mounts_of
        and if_trusted(status.pid if exists(status.pid) else pid, status),
    )


def _as_seen_by_task(pid: int, *, sandbox: bool) -> int | None:
    if not sandbox:
        return pid
    with contextlib.suppress(OSError, IndexError):
        status = Path(f"/proc/{pid}/status").read_bytes()
        return int(status.partition(b"\nNSpid:")[2].partition(b"\n")[0].split()[1])
    return None
