"""Checks of the node's file systems, and of what uses their space."""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import humanize
import psutil

from swarmd.cli.doctor.findings import Finding, error, ok, skipped, warning
from swarmd.config import NodeConfig
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from swarmd.system.files.disk_space import RESERVED, DiskSpace, Room

_MEASURE_SECONDS: Final = 10.0
_RUNTIME_RESERVED: Final = Room(1 << 20, RESERVED.inodes)


def check_disk(config: NodeConfig) -> Iterator[Finding]:
    """Check that the state directory is writable and persistent, and that no disk is full."""
    state_dir = config.state_dir.resolve()
    directory = next(path for path in (state_dir, *state_dir.parents) if path.exists())
    if not directory.is_dir() or not os.access(directory, os.W_OK):
        yield error(
            f"{directory} is not a writable directory",
            "run swarmd as the directory's owner, or choose another --state-dir",
        )
        return
    state = StateDir(config.state_dir)
    dirs, runtime = ArtifactDirs(state), state.volatile.root
    for path, space in DiskSpace.of_each(directory, dirs.root, runtime).items():
        yield _check_space(path, space, is_runtime=path not in (directory, dirs.root))
    yield from _describe_usage(state, dirs)
    types = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    fstype = next((types[path] for path in (directory, *directory.parents) if path in types), "")
    if fstype in ("tmpfs", "ramfs"):
        yield warning(
            f"{state_dir} is on {fstype}, so the node loses its state at the next reboot",
            "choose a --state-dir on a disk",
        )


def _check_space(path: Path, space: DiskSpace, *, is_runtime: bool) -> Finding:
    inodes = f" and {space.free.inodes:,} inodes" if space.total.inodes else ""
    message = f"{_format(space.free.bytes)}{inodes} free in {path}"
    exhausted = space.lacks(_RUNTIME_RESERVED if is_runtime else RESERVED)
    if not (lacking := exhausted or space.lacks(space.threshold())):
        return ok(message)
    mount = next(
        parent for parent in (path.resolve(), *path.resolve().parents) if parent.is_mount()
    )
    flags = "-xh" if "space" in lacking else "-xh --inodes"
    command = f"du {flags} -d2 {shlex.quote(str(mount))}"
    fix = f"enlarge the file system, or delete files: `{command}` shows where they are"
    if not is_runtime:
        fix += ", and `swarmctl data ls` lists orphaned data"
    return (error if exhausted else warning)(f"only {message}", fix)


def _describe_usage(state: StateDir, dirs: ArtifactDirs) -> Iterator[Finding]:
    uses = {
        "releases": (dirs.releases, dirs.writable),
        "uploads and downloads": (dirs.uploads, dirs.archives),
        "data directories": (dirs.data,),
        "logs": (state.tasks, state.retained_logs, *state.root.glob("*.log*")),
        "the store": (state.store.parent, state.etcd),
    }
    for name, paths in uses.items():
        if existing := [path for path in paths if path.exists()]:
            try:
                yield ok(f"{_format(_measure(existing))} used by {name}")
            except (OSError, subprocess.TimeoutExpired):
                yield skipped(f"cannot measure {name}: run `du -sh {existing[0]}`")


def _measure(paths: list[Path]) -> int:
    """Return the allocated bytes. Files that vanish make du fail, but it still prints the sums."""
    output = subprocess.run(  # noqa: S603 - a fixed program
        ["du", "-sxkH", "--", *paths],  # noqa: S607
        capture_output=True,
        timeout=_MEASURE_SECONDS,
        check=False,
    ).stdout
    return sum(map(int, re.findall(rb"(?m)^(\d+)\t", output))) << 10


def _format(size: int) -> str:
    return humanize.naturalsize(size, binary=True)
