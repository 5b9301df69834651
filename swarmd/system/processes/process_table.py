"""A scan of the host's processes, which all tasks share.

supervisord imports this module, so it must use only the standard library.
"""

import contextlib
import os
import time
from collections import defaultdict
from collections.abc import Callable
from functools import cached_property
from typing import Final

from swarmd.system.processes import proc_stat
from swarmd.system.processes.task_marks import Mark

ReadMark = Callable[[int], Mark | None]
MAX_SCANS: Final = 3
"""How often a scan is repeated because a process has exited, and may have forked before that."""


class ProcessTable:
    """All processes but this one and the kernel's threads. Construction may raise OSError."""

    def __init__(self, read_mark: ReadMark) -> None:
        self.taken_at = time.monotonic()
        self.marked: dict[int, dict[int, Mark]] = {}
        """The marks by task and PID."""
        self.unmarked: set[int] = set()
        seen = {os.getpid()}
        for _ in range(MAX_SCANS):
            pids = all_pids() - seen
            seen |= pids
            if self._add(pids, read_mark):
                break

    @cached_property
    def children(self) -> dict[int, list[int]]:
        """The processes without a mark, by their parent."""
        children = defaultdict(list)
        for pid in self.unmarked:
            with contextlib.suppress(*proc_stat.UNAVAILABLE):
                children[int(proc_stat.read(pid)[proc_stat.PARENT])].append(pid)
        return children

    def _add(self, pids: set[int], read_mark: ReadMark) -> bool:
        """Return whether all of the processes still exist."""
        is_complete = True
        for pid in pids:
            try:
                if not os.getsid(pid):  # Every task has a session, and a kernel thread has none.
                    continue
                if mark := read_mark(pid):
                    self.marked.setdefault(mark.task, {})[pid] = mark
                else:
                    self.unmarked.add(pid)
            except ProcessLookupError:
                is_complete = False
            except PermissionError:  # A security module protects it.
                continue
        return is_complete


_latest: dict[ReadMark, ProcessTable] = {}


def scan(since: float, read_mark: ReadMark) -> ProcessTable:
    """Return a table that was begun at or after a monotonic time."""
    table = _latest.get(read_mark)
    if table is None or table.taken_at < since:
        table = _latest[read_mark] = ProcessTable(read_mark)
    return table


def all_pids() -> set[int]:
    return {int(name) for name in os.listdir("/proc") if name.isdigit()}  # noqa: PTH208 - faster
