"""End the processes that the tasks of an earlier run of a supervisord have left behind.

Only the main processes die with supervisord. The module runs inside the next one, and must use only
the standard library. For a supervisord that has crashed or hangs, it is also a program:

    python -m workers.agent.executors.supervisor.leftovers SERVER_URL
"""

import hashlib
import os
import sys
import time
from pathlib import Path
from typing import Final

from swarmd.system.processes import process_table
from swarmd.system.processes.task_marks import Mark, read_with_variables
from swarmd.system.processes.task_processes import TaskProcesses
from workers.agent.executors.supervisor.cgroup import CgroupTree, TaskCgroup, parse_mounts
from workers.agent.executors.supervisor.plugin.run_steps import KILL_TIMEOUT

# The default grace period. A longer one would keep all other programs down too.
_GRACE_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.02


def instance_id(address: str) -> str:
    """Return the name that distinguishes the tasks of the supervisord at this server URL."""
    return hashlib.sha256(address.encode()).hexdigest()[:12]


def sweep(tree: CgroupTree) -> list[TaskProcesses]:
    """Stop the processes, and then kill them. Return the tasks that still have some."""
    groups = tree.leftovers()
    tasks = _find_tasks(tree.instance, groups)
    kill_at = time.monotonic() + _GRACE_SECONDS
    while tasks and (now := time.monotonic()) < kill_at + KILL_TIMEOUT:
        found = {task: pids for task in tasks if (pids := task.find(since=now))}
        for task, pids in found.items():
            if now < kill_at:
                task.stop(pids)
            else:
                task.kill(pids)
        for group in groups if now >= kill_at else ():
            group.kill()
        if tasks := list(found):
            time.sleep(_POLL_SECONDS)
    for group in groups:
        group.kill()
        group.remove()
    return tasks


def sweep_after(url: str) -> None:
    """End the processes of a supervisord that cannot. The next one reports any rest."""
    sweep(CgroupTree(instance_id(url), parse_mounts(Path("/proc/mounts").read_text())))


def _find_tasks(instance: str, groups: list[TaskCgroup]) -> list[TaskProcesses]:
    """Return a task for each cgroup and each mark. Only a mark has the stop signal."""
    marks, paths = {}, {}
    for group in reversed(groups):  # The first hierarchy tracks the processes.
        mark = Mark.of(group.path.name, instance)
        marks[mark.task], paths[mark.task] = mark, group.path
    own = Mark.of("", instance).instance
    for marked in process_table.scan(time.monotonic(), read_with_variables).marked.values():
        marks |= {mark.task: mark for mark in marked.values() if mark.instance == own}
    return [
        TaskProcesses(mark, paths.get(task), os.getuid(), read_with_variables)
        for task, mark in marks.items()
    ]


if __name__ == "__main__":
    sweep_after(sys.argv[1])
