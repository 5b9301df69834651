"""Locate the cgroups (v1 and v2) of a process, and read their counters. Functions raise OSError."""

import contextlib
import os
from pathlib import Path
from typing import Final

V2: Final = ""
"""The controller name of the unified hierarchy."""


def mounts(proc: Path) -> dict[str, tuple[str, Path]]:
    """Return the root cgroup and mount point of each controller."""
    found: dict[str, tuple[str, Path]] = {}
    for line in os.fsdecode((proc / "self/mountinfo").read_bytes()).split("\n"):
        mount, _, source = line.partition(" - ")
        kind = source.partition(" ")[0]
        if kind in ("cgroup", "cgroup2"):
            root, mount_point = mount.split(" ")[3:5]
            for name in source.split(" ")[2].split(",") if kind == "cgroup" else (V2,):
                found.setdefault(name, (root, Path(mount_point)))
    return found


def of_process(pid: int | str, proc: Path) -> dict[str, str]:
    """Return the process's cgroup for each controller."""
    paths: dict[str, str] = {}
    for line in os.fsdecode((proc / f"{pid}/cgroup").read_bytes()).splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if path:
            paths |= dict.fromkeys(controllers.split(","), path)
    return paths


def members(cgroup: Path) -> list[int]:
    """Return the PIDs in a cgroup and its nested ones. A removed cgroup has none."""
    pids: list[int] = []
    for directory, _, _ in os.walk(cgroup):
        with contextlib.suppress(OSError):
            pids += map(int, Path(directory, "cgroup.procs").read_bytes().split())
    return [pid for pid in pids if pid]  # 0 stands for a process of another PID namespace.


def counters(path: Path) -> dict[str, int]:
    words = path.read_text().split()
    return dict(zip(words[::2], map(int, words[1::2]), strict=False))
