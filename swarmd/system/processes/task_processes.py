"""Find and signal the processes of a task, whatever their cgroup, session, title or environment.

supervisord imports this module, so it must use only the standard library.
"""

import contextlib
import math
import os
import re
import signal
import time
from collections import defaultdict
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from swarmd.system.processes import cgroup_files, proc_stat, process_table, task_marks
from swarmd.system.processes.process_table import ProcessTable, ReadMark
from swarmd.system.processes.task_marks import Mark

RECENT_SECONDS: Final = 0.1
"""The age up to which a scan is good enough if a missed process does no harm."""
_HIDDEN: Final = b""  # The start time of a member of the cgroup that /proc does not show.


class TaskProcesses:
    """The processes of one task: those in its cgroup or with its mark, and their descendants.

    A process stays known until it exits. Its start time distinguishes it from a later one with the
    same PID. Methods raise OSError if they cannot open a file.
    """

    def __init__(
        self,
        mark: Mark,
        cgroup: Path | None = None,
        uid: int = 0,
        read_mark: ReadMark = task_marks.read,
    ) -> None:
        self.mark = mark
        self.cgroup = cgroup
        self._uid = uid
        self._read_mark = read_mark
        self._known: dict[int, bytes] = {}
        self._signalled: set[tuple[int, bytes]] = set()

    def add(self, pid: int) -> None:
        """Record the main process."""
        if started := proc_stat.start_time(pid):
            self._known[pid] = started

    def is_running(self, pid: int) -> bool:
        """Return whether a known process has not exited. This needs no scan."""
        return pid in self._known and proc_stat.start_time(pid) == self._known[pid]

    def find(self, since: float = math.inf) -> list[int]:
        """Return the running processes, from a scan that began at or after a monotonic time."""
        for _ in range(process_table.MAX_SCANS):
            table = process_table.scan(since, self._read_mark)
            marks = table.marked.get(self.mark.task, {})
            marked = [pid for pid, mark in marks.items() if self.mark.covers(mark)]
            self._update(table, marked)
            # A process may have forked since the scan, and before it was marked or has exited.
            if not self._restore_marks(table) and (self._known or not marked):
                break
            since = math.inf
        return sorted(self._known)

    def stop(self, pids: Collection[int], *, all_at_once: bool = False) -> None:
        """Send the stop signal, once, to each of the processes that has no parent among them.

        A parent is expected to stop its own children, so they are signalled only after it exits.
        `su` would kill its command after two seconds, so the command gets the signal instead.
        """
        remaining = set(pids)
        while True:
            targets = remaining if all_at_once else orphans(remaining)
            wrappers = set(filter(is_su, targets))
            if not wrappers or wrappers == remaining:
                break
            remaining -= wrappers
        for pid in targets:
            if (process := (pid, self._known[pid])) not in self._signalled:
                self._signalled.add(process)
                self._send(pid, self.mark.stop_signal)
                if proc_stat.is_suspended(pid):  # Otherwise, it could not run its handler.
                    self._send(pid, signal.SIGCONT)

    def kill(self, pids: Iterable[int]) -> None:
        for pid in pids:
            self._send(pid, signal.SIGKILL)

    def _send(self, pid: int, signum: int) -> None:
        if (proc_stat.start_time(pid) or _HIDDEN) == self._known[pid]:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signum)

    def _update(self, table: ProcessTable, marked: list[int]) -> None:
        known = {pid: started for pid, started in self._known.items() if self.is_running(pid)}
        for pid in cgroup_files.members(self.cgroup) if self.cgroup else ():
            known[pid] = known.get(pid) or proc_stat.start_time(pid) or _HIDDEN
        strangers = defaultdict(list)  # They count only if their parent does.
        for pid in marked:
            if pid not in known and (started := proc_stat.start_time(pid)):
                if self._has_mark(pid):
                    known[pid] = started
                else:
                    strangers[_read_number(pid, proc_stat.PARENT)].append(pid)
        for parent in (parents := list(known)):
            for pid in (*table.children.get(parent, ()), *strangers[parent]):
                started = None if pid in known else proc_stat.start_time(pid)
                if started and _read_number(pid, proc_stat.PARENT) in (parent, 1):
                    known[pid] = started
                    parents.append(pid)
        self._known = known

    def _has_mark(self, pid: int) -> bool:
        """Check the mark again. Anyone can copy it, so it does not count for another user."""
        with contextlib.suppress(ProcessLookupError):
            is_own = not self._uid or _real_uid(pid) in (0, self._uid)
            return is_own and self.mark.covers(self._read_mark(pid))
        return False

    def _restore_marks(self, table: ProcessTable) -> bool:
        """Mark the processes whose limits PAM has reset, and return whether there were any."""
        pids = table.unmarked.intersection(self._known) if self.mark.instance else ()
        return sum(task_marks.write(pid, self.mark) for pid in pids if self.is_running(pid)) > 0


def find(task_id: str, pid: int, cgroup: Path | None) -> list[int]:
    """Return the processes of a task for a reader, with the main process first."""
    processes = TaskProcesses(Mark.of(task_id), cgroup, _real_uid(pid) or 0)
    processes.add(pid)
    pids = processes.find(time.monotonic() - RECENT_SECONDS if cgroup else math.inf)
    return sorted(pids, key=lambda other: other != pid)


def orphans(pids: Iterable[int]) -> set[int]:
    """Return the PIDs whose parent is not in `pids`."""
    parents = {pid: _read_number(pid, proc_stat.PARENT) for pid in pids}
    return {pid for pid, parent in parents.items() if parent not in parents}


def oldest_orphan(pids: Iterable[int]) -> int:
    """Return the orphan that started first. PIDs wrap around, so it need not be the lowest."""
    return min(
        orphans(pids), key=lambda pid: (_read_number(pid, proc_stat.START_TIME) or math.inf, pid)
    )


def is_su(pid: int) -> bool:
    return _name(pid) in ("su", "runuser")


def is_protected(pid: int) -> bool:
    """Return whether this user may not signal the process."""
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def describe_stuck(pids: Collection[int], owner: str) -> str:
    """Name a process that remains after SIGKILL, the cause and the fix."""
    pid = oldest_orphan(pids)
    name = re.sub(r"[^\w-]", "_", _name(pid))  # The task chooses it, and alerts contain it.
    cause = "it waits in the kernel. Check the disks and network file systems that it uses"
    if is_protected(pid):
        cause = f"it belongs to another user. Run `sudo kill {' '.join(map(str, pids))}`"
    return f"process {pid} ({name}) of {owner} cannot be ended: {cause}"


def _name(pid: int) -> str:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/comm").read_text(errors="replace").strip()
    return "unknown"


def _real_uid(pid: int) -> int | None:
    with contextlib.suppress(*proc_stat.UNAVAILABLE):
        return int(Path(f"/proc/{pid}/status").read_bytes().partition(b"\nUid:")[2].split()[0])
    return None


def _read_number(pid: int, index: int) -> int:
    try:
        return int(proc_stat.read(pid)[index])
    except proc_stat.UNAVAILABLE:
        return 0
