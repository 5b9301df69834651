"""Cap the memory of a running process."""

import contextlib
import re
import resource
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def memory_cap(pid: int, extra_mib: int, *, thread_stacks_mib: int = 0) -> Iterator[None]:
    """Let the process allocate only this much more, and check that it stayed below the cap.

    The kernel's limit also counts thread stacks, although they are mostly not resident.
    """
    resident, limits = _status(pid, "VmHWM"), resource.prlimit(pid, resource.RLIMIT_DATA)
    cap = _status(pid, "VmData") + ((extra_mib + thread_stacks_mib) << 20)
    resource.prlimit(pid, resource.RLIMIT_DATA, (cap, limits[1]))
    try:
        yield
        growth = (_status(pid, "VmHWM") - resident) >> 20
        assert growth < extra_mib * 0.9, f"the process grew by {growth} MiB"
    finally:
        resource.prlimit(pid, resource.RLIMIT_DATA, limits)


def _status(pid: int, field: str) -> int:
    return int(re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) << 10
