"""Read how much memory the host, and the cgroups around this process, have left."""

import contextlib
from pathlib import Path
from typing import Final

from swarmd.system.processes import cgroup_files

_PROC: Final = Path("/proc")
_V1_FILES: Final = ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_")
_V2_FILES: Final = ("memory.max", "memory.current", "")


def available_bytes(proc: Path = _PROC) -> int:
    """Return the memory that is free or only caches files. Raise OSError."""
    amounts = [_meminfo(proc, b"MemAvailable")]
    mounts, own = cgroup_files.mounts(proc), cgroup_files.of_process("self", proc)
    for controller, (limit, usage, prefix) in ("memory", _V1_FILES), (cgroup_files.V2, _V2_FILES):
        if controller not in mounts or controller not in own:
            continue
        root, mount_point = mounts[controller]
        path = Path(own[controller].removeprefix(root).lstrip("/"))
        for cgroup in (mount_point / level for level in (path, *path.parents)):
            with contextlib.suppress(OSError, ValueError):  # It has no limit.
                free = int((cgroup / limit).read_bytes()) - int((cgroup / usage).read_bytes())
                stat = cgroup_files.counters(cgroup / "memory.stat")
                cache = (stat.get(f"{prefix}{age}_file", 0) for age in ("active", "inactive"))
                amounts.append(free + sum(cache))
    return max(0, min(amounts))


def shared_bytes() -> int:
    """Return the host's shared memory, which includes every tmpfs. Raise OSError."""
    return _meminfo(_PROC, b"Shmem")


def _meminfo(proc: Path, name: bytes) -> int:
    return int((proc / "meminfo").read_bytes().partition(name + b":")[2].split(None, 1)[0]) << 10
