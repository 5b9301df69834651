"""Per-task cgroups (v1 and v2), which enforce limits and track all descendant processes.

Each task gets `swarmd/<instance>/<task id>` in one tracking hierarchy, which contains its child
processes, and in any other hierarchy that its limits require. On v2 these are the same
hierarchy; hybrid hosts use both versions.

Under a systemd unit with `Delegate=yes`, v2 cgroups are created inside the unit's cgroup, so its
limits also apply to tasks. Otherwise they are created at the root of each hierarchy, where a
restarted supervisord can find them and v2 allows controllers to be enabled.

This module runs inside supervisord. It must use only the standard library and never block.
"""

import contextlib
import os
import signal
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from swarmd.system.processes import cgroup_files
from workers.agent.executors.supervisor.messages import Limits

V2: Final = 2
CONTROLLERS: Final = ("cpu", "memory", "pids")
_OWN_UNIT: Final = "swarmd.service"  # It has Delegate=yes, as a system unit and as a user unit.
_SUPERVISORD_CGROUP: Final = "supervisord"  # Holds a unit's processes other than tasks.
_PERIOD: Final = 100_000  # µs
_MIN_QUOTA: Final = 1_000  # µs, the kernel's minimum


@dataclass(frozen=True, slots=True)
class Hierarchy:
    """A mounted cgroup hierarchy."""

    version: int
    path: Path
    controllers: frozenset[str]


def parse_mounts(text: str) -> list[Hierarchy]:
    """Parse the hierarchies in /proc/mounts, which lists controllers only for v1."""
    hierarchies = []
    for line in text.splitlines():
        _, path, kind, options, *_ = line.split(" ")
        if kind == "cgroup2":
            hierarchies.append(Hierarchy(2, Path(path), frozenset()))
        elif kind == "cgroup":
            hierarchies.append(Hierarchy(1, Path(path), frozenset(options.split(","))))
    return hierarchies


def limit_files(version: int, controller: str, limits: Limits) -> list[tuple[str, str]]:
    """Return the (file, value) pairs that set a limit. A `?` suffix marks an optional file."""
    quota, memory = max(_MIN_QUOTA, round(limits.cpus * _PERIOD)), limits.memory_bytes
    if controller == "pids":
        return [("pids.max", str(limits.pids))]
    if controller == "cpu" and version == V2:
        return [("cpu.max", f"{quota} {_PERIOD}")]
    if controller == "cpu":
        return [("cpu.cfs_period_us", str(_PERIOD)), ("cpu.cfs_quota_us", str(quota))]
    if version == V2:  # Like Docker, allow as much swap as memory.
        return [("memory.max", str(memory)), ("memory.swap.max?", str(memory))]
    memory_and_swap = ("memory.memsw.limit_in_bytes?", str(2 * memory))
    return [("memory.limit_in_bytes", str(memory)), memory_and_swap]


def parse_own(text: str) -> str:
    """Return this process's v2 cgroup, given the contents of /proc/self/cgroup."""
    paths = [line[3:] for line in text.splitlines() if line.startswith("0::")]
    return paths[0].strip("/") if paths else ""


def find_delegated(root: Path, own: str) -> Path | None:
    """Return the cgroup under `root` that systemd delegated to this unit, if any."""
    current = root / own
    unit = current.parent if current.name == _SUPERVISORD_CGROUP else current
    return unit if root in unit.parents and _is_delegated(unit) else None


def _is_delegated(path: Path) -> bool:
    if path.name == _OWN_UNIT:  # A user's systemd does not always set the attribute.
        return True
    for name in ("user.delegate", "trusted.delegate"):  # The latter is older and requires root.
        with contextlib.suppress(OSError):
            return os.getxattr(path, name) == b"1"
    return False


def _move_processes_to_leaf(unit: Path) -> None:
    """Empty the unit's cgroup, because v2 forbids processes in a parent with controllers."""
    leaf = unit / _SUPERVISORD_CGROUP
    leaf.mkdir(exist_ok=True)
    for pid in (unit / "cgroup.procs").read_text().split():
        with contextlib.suppress(ProcessLookupError):
            (leaf / "cgroup.procs").write_text(pid)


@dataclass(slots=True)
class TaskCgroup:
    """The cgroups of one task. The first one tracks its processes."""

    hierarchies: list[tuple[int, Path]]

    @property
    def path(self) -> Path:
        return self.hierarchies[0][1]

    def join_files(self) -> list[str]:
        """Return the files to which a process writes 0 to join the cgroups."""
        return [f"{path}/cgroup.procs" for _, path in self.hierarchies]

    def kill(self) -> None:
        """Send SIGKILL to all members. On v1 this is not atomic: repeat it until empty."""
        version, path = self.hierarchies[0]
        with contextlib.suppress(OSError):
            if version == V2:
                (path / "cgroup.kill").write_text("1")
                return
        with contextlib.suppress(OSError):  # Prevent processes from escaping by forking.
            _write(path / "pids.max", "0", optional=True)
        for pid in cgroup_files.members(path):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)

    def out_of_memory(self) -> str:
        """Return the cause of an OOM kill, or an empty string if there was none.

        The cause is "own" for the task's limit, and "host" for the host or a parent cgroup.
        """
        for version, path in self.hierarchies:
            events = path / ("memory.events" if version == V2 else "memory.oom_control")
            if _read_counter(events, "oom_kill"):
                hits = (
                    _read_counter(events, "oom")
                    if version == V2
                    else _read_int(path / "memory.failcnt")
                )
                return "own" if hits else "host"
        return ""

    def remove(self) -> bool:
        """Remove the cgroups. Return False if any is still in use."""
        for _, path in self.hierarchies:
            for directory, _, _ in os.walk(path, topdown=False):  # Include nested cgroups.
                with contextlib.suppress(OSError):
                    Path(directory).rmdir()
        return not any(path.exists() for _, path in self.hierarchies)


@dataclass(slots=True)
class CgroupTree:
    """The cgroups of all tasks of one supervisord."""

    instance: str
    hierarchies: list[Hierarchy]
    tracker: tuple[int, Path] | None = None
    controller_roots: dict[str, tuple[int, Path]] = field(default_factory=dict)
    unavailable: dict[str, str] = field(default_factory=dict)
    own: str = ""  # This process's v2 cgroup.

    @classmethod
    def detect(cls, instance: str) -> "CgroupTree":
        tree = cls(instance, parse_mounts(Path("/proc/mounts").read_text()))
        tree.own = parse_own(Path("/proc/self/cgroup").read_text())
        tree.open()
        return tree

    def open(self) -> None:
        """Set up the usable controllers and record why the others are unavailable."""
        for hierarchy in sorted(self.hierarchies, key=_preference):
            if not self._needs(hierarchy):
                continue
            try:
                self._open(hierarchy)
            except OSError as error:
                for controller in CONTROLLERS:
                    self.unavailable.setdefault(controller, f"{error.filename}: {error.strerror}")
        for controller in CONTROLLERS:
            if controller in self.controller_roots:
                self.unavailable.pop(controller, None)
            else:
                self.unavailable.setdefault(controller, f"no {controller} cgroup is mounted here")

    def _needs(self, hierarchy: Hierarchy) -> bool:
        missing = set(CONTROLLERS) - self.controller_roots.keys()
        return (
            self.tracker is None or hierarchy.version == V2 or bool(missing & hierarchy.controllers)
        )

    def _open(self, hierarchy: Hierarchy) -> None:
        root = self._root(hierarchy)
        base = root / "swarmd" / self.instance
        base.mkdir(parents=True, exist_ok=True)
        self.tracker = self.tracker or (hierarchy.version, base)
        controllers = (
            hierarchy.controllers
            if hierarchy.version == 1
            else self._enable_controllers(root, base)
        )
        for controller in set(CONTROLLERS) & controllers:
            self.controller_roots.setdefault(controller, (hierarchy.version, base))

    def _root(self, hierarchy: Hierarchy) -> Path:
        unit = find_delegated(hierarchy.path, self.own) if hierarchy.version == V2 else None
        if unit:
            _move_processes_to_leaf(unit)
        return unit or hierarchy.path

    def _enable_controllers(self, root: Path, base: Path) -> set[str]:
        controllers = set(CONTROLLERS) & set((root / "cgroup.controllers").read_text().split())
        for controller in list(controllers):
            try:
                for path in (root, root / "swarmd", base):
                    (path / "cgroup.subtree_control").write_text(f"+{controller}")
            except OSError as error:
                self.unavailable[controller] = f"{error.filename}: {error.strerror}"
                controllers.discard(controller)
        return controllers

    def create(self, task_id: str, limits: Limits) -> TaskCgroup | None:
        """Create a task's cgroups and set its limits. Return None if cgroups are unavailable.

        Raise OSError on failure, including if the kernel rejects a limit.
        """
        if self.tracker is None:
            return None
        versions = {path: version for version, path in [self.tracker, *self._roots_for(limits)]}
        group = TaskCgroup([(version, path / task_id) for path, version in versions.items()])
        for _, path in group.hierarchies:
            path.mkdir(parents=True, exist_ok=True)
        for controller in limits.controllers():
            version, base = self.controller_roots[controller]
            for name, value in limit_files(version, controller, limits):
                _write(base / task_id / name.rstrip("?"), value, optional=name.endswith("?"))
        return group

    def _roots_for(self, limits: Limits) -> list[tuple[int, Path]]:
        missing = [name for name in limits.controllers() if name not in self.controller_roots]
        if missing:
            raise OSError(f"{missing[0]} limit: {self.unavailable[missing[0]]}")
        return [self.controller_roots[name] for name in limits.controllers()]

    def leftovers(self) -> list[TaskCgroup]:
        """Return the cgroups left by an earlier run of this supervisord, in a unit or not."""
        roots = [
            (mount.version, mount.path / "swarmd" / self.instance) for mount in self.hierarchies
        ]
        bases = {path: version for version, path in [*self._bases(), *roots] if path.is_dir()}
        return [
            TaskCgroup([(version, entry)])
            for base, version in bases.items()
            for entry in base.iterdir()
            if entry.is_dir()
        ]

    def close(self) -> None:
        """Remove the directories that `open` created, unless they still contain tasks."""
        for base in {path for _, path in self._bases()}:
            with contextlib.suppress(OSError):
                base.rmdir()
                base.parent.rmdir()  # Shared, so this succeeds only for the last instance.

    def _bases(self) -> list[tuple[int, Path]]:
        return [self.tracker, *self.controller_roots.values()] if self.tracker else []


def _preference(hierarchy: Hierarchy) -> tuple[bool, bool]:
    return hierarchy.version != V2, "pids" not in hierarchy.controllers


def _write(path: Path, text: str, *, optional: bool = False) -> None:
    if optional and not path.exists():
        return
    path.write_text(text)


def _read_counter(path: Path, name: str) -> int:
    with contextlib.suppress(OSError):
        for line in path.read_text().splitlines():
            key, _, value = line.partition(" ")
            if key == name:
                return int(value)
    return 0


def _read_int(path: Path) -> int:
    with contextlib.suppress(OSError):
        return int(path.read_text())
    return 0
