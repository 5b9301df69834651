"""Read the CPU and memory use of a task's processes from the kernel.

The counters of the task's cgroups are used if it has any. A host process on a cgroup v1 host has a
memory cgroup only if it has a limit, and one started without root may have no cgroup at all; the
remaining values are sums over its processes and its temporary files. All functions block.
"""

import contextlib
import os
import re
import time
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.system.processes import cgroup_files, oom_kills, proc_stat, task_processes
from swarmd.system.processes.cgroup_files import V2
from swarmd.system.sandbox import private_tmpfs

_TICKS: Final = os.sysconf("SC_CLK_TCK")
_PSS: Final = re.compile(rb"^(Pss\w*):\s+(\d+)", re.MULTILINE)
_SMALL_BYTES: Final = 1 << 20  # not worth a scan of the page tables
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


@dataclass(frozen=True, slots=True)
class Usage:
    """The resource use of a process and its descendants."""

    cpu_seconds: float
    memory_bytes: int
    """The memory in use, without inactive page cache, as in `docker stats`."""
    resident_bytes: int
    """The anonymous and mapped memory and the temporary files, but not the page cache."""
    processes: int
    started_at: float
    measured_at: float
    """The time of the measurement on the monotonic clock."""
    oom_kills: int = field(default=0, kw_only=True)


@dataclass(frozen=True, slots=True)
class Sample(Usage):
    """The usage of one task."""

    restarts: int
    """How often the replica has restarted with its current release."""


def has_process(status: api.TaskStatus) -> bool:
    """Return whether the status names a process that has not exited."""
    is_started = api.TaskState.STARTING <= status.state <= api.TaskState.RUNNING
    return is_started and status.container.pid > 0


def read_tasks(local_tasks: Iterable[tuple[api.Task, api.TaskStatus]]) -> dict[str, Sample]:
    """Return the usage by task ID, for the tasks that have a process."""
    reader = UsageReader()
    samples = {}
    for task, status in local_tasks:
        is_container = not tasks.is_host_process(task)
        owner = status.container.container_id if is_container else task.id
        if not (owner and has_process(status)):
            continue
        if usage := reader.read(status.container.pid, owner, require_cgroup=is_container):
            samples[task.id] = Sample(**asdict(usage), restarts=tasks.restart_count(task, status))
    return samples


@dataclass(frozen=True, slots=True)
class _Process:
    pid: int
    cpu_ticks: int
    """Includes the children that the process has waited for."""
    start_ticks: int
    resident_pages: int


class UsageReader:
    """Reads the usage of several tasks at one time. Create a new reader for each measurement."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = proc

    def read(self, pid: int, owner: str, *, require_cgroup: bool = False) -> Usage | None:
        """Return the usage of a task, or None if its main process does not exist.

        `owner` is the task or container ID in the name of the task's cgroups. `require_cgroup`
        guards against a PID from another PID namespace, which belongs to an unrelated process here.
        A process without an owner is measured alone.
        """
        try:
            pid = self._main(pid, owner) if owner and not require_cgroup else pid
            main = self._process(pid)
            cgroups = self._cgroups(pid, owner) if owner else {}
            if require_cgroup and not cgroups:
                return None
            inside = cgroup_files.members(next(iter(cgroups.values()))) if cgroups else []
            pids = inside if require_cgroup else _find(owner, pid, cgroups) if owner else [pid]
            # The counters miss a process that has left the cgroup, as `su` does.
            counted = cgroups if set(pids) <= set(inside) else {}
            cpu, memory = _cgroup_cpu(counted), _cgroup_memory(counted)
        except OSError:  # The task has exited.
            return None
        if cpu is None or memory is None:
            processes = self._processes(pids)
            if cpu is None:
                cpu = sum(process.cpu_ticks for process in processes) / _TICKS
            if memory is None:
                files = self._temporary_bytes(pid) if owner else 0
                memory = (self._resident_bytes(processes, files),) * 2
        age = time.clock_gettime(time.CLOCK_BOOTTIME) - main.start_ticks / _TICKS
        return Usage(
            cpu,
            *memory,
            len(pids),
            time.time() - age,
            time.monotonic(),
            oom_kills=oom_kills.count(cgroups.values()),
        )

    def list_pids(self, task: api.Task) -> list[int]:
        """Return the visible processes of a task. Raise OSError if it has exited."""
        is_process, pid = tasks.is_host_process(task), task.status.container.pid
        owner = task.id if is_process else task.status.container.container_id
        if is_process:
            pid = self._main(pid, owner)
            return _find(owner, pid, self._cgroups(pid, owner))
        cgroups = self._cgroups(pid, owner) if owner else {}
        return cgroup_files.members(next(iter(cgroups.values()))) if cgroups else []

    def has_left_cgroup(self, task: api.Task) -> bool:
        """Return whether a process of a task runs outside its cgroup. Raise OSError."""
        return not all(self._cgroups(pid, task.id) for pid in self.list_pids(task))

    def _main(self, pid: int, task_id: str) -> int:
        """Return the main process. The task's status names the first one, also for a daemon."""
        if (self._proc / str(pid)).exists() or not (pids := _find(task_id, pid, {})):
            return pid
        return task_processes.oldest_orphan(pids)

    def _process(self, pid: int) -> _Process:
        values = proc_stat.read(pid, self._proc)
        if values[0] == b"X":
            raise ProcessLookupError(pid)
        cpu_ticks = sum(map(int, values[11:15]))
        return _Process(pid, cpu_ticks, int(values[19]), int(values[21]))

    def _processes(self, pids: list[int]) -> list[_Process]:
        processes = []
        for pid in pids:
            with contextlib.suppress(OSError):
                processes.append(self._process(pid))
        return processes

    def _temporary_bytes(self, pid: int) -> int:
        total = 0
        for mount in self._tmpfs.find(pid):
            with contextlib.suppress(OSError):
                total += mount.measure().memory_bytes
        return total

    @cached_property
    def _tmpfs(self) -> private_tmpfs.Finder:
        return private_tmpfs.Finder(self._proc)

    def _resident_bytes(self, processes: list[_Process], file_bytes: int) -> int:
        if len(processes) == 1 and file_bytes < _SMALL_BYTES:
            return processes[0].resident_pages * _PAGE_BYTES + file_bytes
        shares = list(map(self._proportional_bytes, processes))
        unmapped = max(0, file_bytes - sum(shared for _, shared in shares))
        return sum(total for total, _ in shares) + unmapped

    def _proportional_bytes(self, process: _Process) -> tuple[int, int]:
        """Return a process's part of all its pages, and of those in shared memory or a tmpfs.

        Forked workers therefore count their common pages only once.
        """
        with contextlib.suppress(OSError, KeyError):
            sizes = dict(_PSS.findall((self._proc / f"{process.pid}/smaps_rollup").read_bytes()))
            return int(sizes[b"Pss"]) << 10, int(sizes.get(b"Pss_Shmem", 0)) << 10
        return process.resident_pages * _PAGE_BYTES, 0

    def _cgroups(self, pid: int, owner: str) -> dict[str, Path]:
        """Return the task's own cgroups by controller, even if it moved to a nested cgroup."""
        cgroups = {}
        for controller, path in cgroup_files.of_process(pid, self._proc).items():
            above, found, below = path.partition(owner)
            if found and controller in self._mounts:
                root, mount_point = self._mounts[controller]
                own = (above + owner + below.partition("/")[0]).removeprefix(root)
                cgroups[controller] = mount_point / own.lstrip("/")
        return cgroups

    @cached_property
    def _mounts(self) -> dict[str, tuple[str, Path]]:
        return cgroup_files.mounts(self._proc)


def _find(task_id: str, pid: int, cgroups: dict[str, Path]) -> list[int]:
    return task_processes.find(task_id, pid, next(iter(cgroups.values()), None))


def _cgroup_cpu(cgroups: dict[str, Path]) -> float | None:
    if "cpuacct" in cgroups:
        return int((cgroups["cpuacct"] / "cpuacct.usage").read_bytes()) / 1e9
    if V2 in cgroups and (cgroups[V2] / "cpu.stat").exists():
        return cgroup_files.counters(cgroups[V2] / "cpu.stat").get("usage_usec", 0) / 1e6
    return None


def _cgroup_memory(cgroups: dict[str, Path]) -> tuple[int, int] | None:
    """Return the bytes in use and the resident bytes, or None without a memory cgroup."""
    if "memory" in cgroups:
        cgroup, total_file = cgroups["memory"], "memory.usage_in_bytes"
        names = ("total_inactive_file", "total_rss", "total_mapped_file", "total_shmem")
    elif V2 in cgroups and (cgroups[V2] / "memory.current").exists():
        cgroup, total_file = cgroups[V2], "memory.current"
        names = ("inactive_file", "anon", "file_mapped", "shmem")
    else:
        return None
    counters = cgroup_files.counters(cgroup / "memory.stat")
    inactive, anonymous, mapped, shared = (counters.get(name, 0) for name in names)
    resident = anonymous + max(mapped, shared)  # Both include the shared memory that is mapped.
    return max(0, int((cgroup / total_file).read_bytes()) - inactive), resident
