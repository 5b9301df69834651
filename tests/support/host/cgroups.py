"""Cgroups that hold the processes of a test worker or a test node."""

import contextlib
import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import pytest

from swarmd.system.processes import cgroup_files
from tests.support.host.polling import eventually
from workers.agent.executors.supervisor.cgroup import V2, limit_files, parse_mounts, parse_own
from workers.agent.executors.supervisor.messages import Limits


def create(name: str) -> Path | None:
    """Create a cgroup below that of this process. Return None if that is not permitted."""
    own = parse_own(Path("/proc/self/cgroup").read_text())
    for mount in parse_mounts(Path("/proc/mounts").read_text()):
        if mount.version == V2:
            with contextlib.suppress(OSError):
                (cgroup := mount.path / own / name).mkdir()
                return cgroup
    return None


@contextlib.contextmanager
def limited(limits: Limits) -> Iterator[Path]:
    """Yield a v1 cgroup with one limit, which a node's tasks inherit. Skip the test without v1."""
    (controller,), proc = limits.controllers(), Path("/proc")
    if os.geteuid() or (mount := cgroup_files.mounts(proc).get(controller)) is None:
        pytest.skip(f"requires root and the {controller} controller of cgroup v1")
    own = cgroup_files.of_process("self", proc)[controller].removeprefix(mount[0]).lstrip("/")
    (cgroup := mount[1] / own / f"swd{os.getpid()}").mkdir()
    try:
        for name, value in limit_files(1, controller, limits):
            if not name.endswith("?"):
                (cgroup / name).write_text(value)
        yield cgroup
    finally:
        eventually(lambda: dissolve(cgroup) or not cgroup.exists())  # Exiting members cannot move.


def join(cgroup: Path, pid: int = 0) -> None:
    """Move a process, by default this one, to a cgroup."""
    (cgroup / "cgroup.procs").write_text(str(pid))


def wrap(cgroup: Path | None, argv: Sequence[str]) -> list[str]:
    """Return a command that runs `argv` in the cgroup."""
    prefix = ["/bin/sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"', str(cgroup)]
    return [*prefix, *argv] if cgroup else list(argv)


def kill(cgroups: Iterable[Path]) -> list[Path]:
    """Kill all members, so that none sees another exit. Return the cgroups that support this."""
    supported = [cgroup for cgroup in cgroups if (cgroup / "cgroup.kill").exists()]
    for file, value in (("cgroup.freeze", "1"), ("cgroup.kill", "1"), ("cgroup.freeze", "0")):
        for cgroup in supported:
            with contextlib.suppress(OSError):  # its owner has just removed it
                (cgroup / file).write_text(value)
    return supported


def is_empty(cgroup: Path) -> bool:
    return not cgroup.exists() or "populated 0" in (cgroup / "cgroup.events").read_text()


def cpu_seconds(cgroup: Path) -> float:
    """Return the CPU time of all current and former members."""
    counters = dict(map(str.split, (cgroup / "cpu.stat").read_text().splitlines()))
    return int(counters["usage_usec"]) / 1e6


def remove(cgroup: Path) -> None:
    """Remove a cgroup and its descendants, unless they have members."""
    for directory, _, _ in os.walk(cgroup, topdown=False):
        with contextlib.suppress(OSError):
            Path(directory).rmdir()


def dissolve(cgroup: Path) -> None:
    """Move all members to the parent, and remove the cgroup."""
    for file in cgroup.rglob("cgroup.procs"):
        for pid in file.read_text().split():
            with contextlib.suppress(ProcessLookupError):
                join(cgroup.parent, int(pid))
    remove(cgroup)
