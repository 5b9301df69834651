"""Cgroups of tasks: what limits them, and what knows every descendant of theirs, v2 and v1.

Each task gets a directory `swarmd/<instance>/<task id>` in one hierarchy, so that nothing it forks
can escape being killed, and in further ones as its limits need. On v2 that is one and the same;
hybrid hosts, with v2 beside v1 controllers, get both.

Where systemd started us with `Delegate=yes`, they hang on v2 below the unit's own cgroup: what the
unit is held to holds for them too. Else they hang below the root of each hierarchy, where a
restarted supervisord finds them again, and where v2 lets controllers be handed down.

Runs inside supervisord: standard library only, and no call that waits.
"""

import contextlib
import os
import signal
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from workers.agent.executors.supervisor.messages import Limits

V2: Final = 2
CONTROLLERS: Final = ("cpu", "memory", "pids")
_OURSELVES: Final = "supervisord"  # the cgroup in a unit's for what is no task
_PERIOD: Final = 100_000  # µs
_SHORTEST_QUOTA: Final = 1_000  # µs, the kernel's own floor


@dataclass(frozen=True, slots=True)
class Hierarchy:
    """One mounted tree of cgroups."""

    version: int
    path: Path
    controllers: frozenset[str]


def parse_mounts(text: str) -> list[Hierarchy]:
    """The hierarchies in /proc/mounts; what v2 can control stands in a file, not there."""
    found = []
    for line in text.splitlines():
        _, path, kind, options, *_ = line.split(" ")
        if kind == "cgroup2":
            found.append(Hierarchy(2, Path(path), frozenset()))
        elif kind == "cgroup":
            found.append(Hierarchy(1, Path(path), frozenset(options.split(","))))
    return found


def limit_files(version: int, controller: str, limits: Limits) -> list[tuple[str, str]]:
    """The files that hold a limit, and what to write; a name with `?` may be missing."""
    quota, memory = max(_SHORTEST_QUOTA, round(limits.cpus * _PERIOD)), limits.memory_bytes
    if controller == "pids":
        return [("pids.max", str(limits.pids))]
    if controller == "cpu" and version == V2:
        return [("cpu.max", f"{quota} {_PERIOD}")]
    if controller == "cpu":
        return [("cpu.cfs_period_us", str(_PERIOD)), ("cpu.cfs_quota_us", str(quota))]
    if version == V2:  # as much swap as memory: Docker's default too
        return [("memory.max", str(memory)), ("memory.swap.max?", str(memory))]
    both = ("memory.memsw.limit_in_bytes?", str(2 * memory))
    return [("memory.limit_in_bytes", str(memory)), both]


def parse_own(text: str) -> str:
    """Our own cgroup on v2, from /proc/self/cgroup."""
    found = [line[3:] for line in text.splitlines() if line.startswith("0::")]
    return found[0].strip("/") if found else ""


def find_delegated(root: Path, own: str) -> Path | None:
    """The cgroup that systemd gave to our unit, in the hierarchy mounted at that root."""
    here = root / own
    unit = here.parent if here.name == _OURSELVES else here
    return unit if root in unit.parents and _is_delegated(unit) else None


def _is_delegated(path: Path) -> bool:
    for name in ("user.delegate", "trusted.delegate"):  # the second is root's, and older
        with contextlib.suppress(OSError):
            return os.getxattr(path, name) == b"1"
    return False


def _make_room(unit: Path) -> None:
    """On v2 a cgroup has either processes or groups with limits: ours go into one of their own."""
    ourselves = unit / _OURSELVES
    ourselves.mkdir(exist_ok=True)
    for pid in (unit / "cgroup.procs").read_text().split():
        with contextlib.suppress(ProcessLookupError):
            (ourselves / "cgroup.procs").write_text(pid)


@dataclass(slots=True)
class TaskCgroup:
    """The cgroups of one task; the first lists its processes."""

    hierarchies: list[tuple[int, Path]]

    def join_files(self) -> list[str]:
        """A process that writes 0 into each of these is in, and so is all that it forks."""
        return [f"{path}/cgroup.procs" for _, path in self.hierarchies]

    def kill(self) -> None:
        """SIGKILL to each member, at once on v2; elsewhere repeat until it is empty."""
        version, path = self.hierarchies[0]
        with contextlib.suppress(OSError):
            if version == V2:
                (path / "cgroup.kill").write_text("1")
                return
        if (path / "pids.max").exists():
            _write(path / "pids.max", "0")  # nothing forks its way out of being killed
        for pid in self.members():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def members(self) -> list[int]:
        """The pids of its processes, also of those in cgroups that the task itself made there."""
        found: list[int] = []
        for place, _, _ in os.walk(self.hierarchies[0][1]):
            with contextlib.suppress(OSError):  # it is gone, and so are they
                found += map(int, Path(place, "cgroup.procs").read_text().split())
        return found

    def is_empty(self) -> bool:
        version, path = self.hierarchies[0]
        if version == 1:
            return not self.members()
        return _counter(path / "cgroup.events", "populated") == 0

    def out_of_memory(self) -> str:
        """ "own" where a member was killed for this task's limit, "host" where for somebody's else.

        The host's, that is, or the limit of a group which this one is in; else nothing.
        """
        for version, path in self.hierarchies:
            events = path / ("memory.events" if version == V2 else "memory.oom_control")
            if _counter(events, "oom_kill"):
                own = _counter(events, "oom") if version == V2 else _number(path / "memory.failcnt")
                return "own" if own else "host"
        return ""

    def remove(self) -> bool:
        """Take the directories away; False while something is in them still."""
        for _, path in self.hierarchies:
            for below, _, _ in os.walk(path, topdown=False):  # a task may have made its own there
                with contextlib.suppress(OSError):
                    Path(below).rmdir()
        return not any(path.exists() for _, path in self.hierarchies)


@dataclass(slots=True)
class CgroupTree:
    """The cgroups of all tasks of one supervisord."""

    instance: str
    hierarchies: list[Hierarchy]
    tracker: tuple[int, Path] | None = None
    controller_roots: dict[str, tuple[int, Path]] = field(default_factory=dict)
    unavailable: dict[str, str] = field(default_factory=dict)
    own: str = ""  # the cgroup that we are in, on v2

    @classmethod
    def detect(cls, instance: str) -> "CgroupTree":
        tree = cls(instance, parse_mounts(Path("/proc/mounts").read_text()))
        tree.own = parse_own(Path("/proc/self/cgroup").read_text())
        tree.open()
        return tree

    def open(self) -> None:
        """Find out what can be used here, and say why what cannot be."""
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
        wanted = set(CONTROLLERS) - self.controller_roots.keys()
        return (
            self.tracker is None or hierarchy.version == V2 or bool(wanted & hierarchy.controllers)
        )

    def _open(self, hierarchy: Hierarchy) -> None:
        root = self._root(hierarchy)
        base = root / "swarmd" / self.instance
        base.mkdir(parents=True, exist_ok=True)
        self.tracker = self.tracker or (hierarchy.version, base)
        held = hierarchy.controllers if hierarchy.version == 1 else self._hand_down(root, base)
        for controller in set(CONTROLLERS) & held:
            self.controller_roots.setdefault(controller, (hierarchy.version, base))

    def _root(self, hierarchy: Hierarchy) -> Path:
        unit = find_delegated(hierarchy.path, self.own) if hierarchy.version == V2 else None
        if unit:
            _make_room(unit)
        return unit or hierarchy.path

    def _hand_down(self, root: Path, base: Path) -> set[str]:
        held = set(CONTROLLERS) & set((root / "cgroup.controllers").read_text().split())
        for controller in list(held):
            try:
                for path in (root, root / "swarmd", base):
                    (path / "cgroup.subtree_control").write_text(f"+{controller}")
            except OSError as error:
                self.unavailable[controller] = f"{error.filename}: {error.strerror}"
                held.discard(controller)
        return held

    def create(self, task_id: str, limits: Limits) -> TaskCgroup | None:
        """The cgroups of a task, its limits written; None where this host lets us have none.

        Raises OSError, also for a limit that the kernel refuses.
        """
        if self.tracker is None:
            return None
        wanted = {path: version for version, path in [self.tracker, *self._holders(limits)]}
        group = TaskCgroup([(version, path / task_id) for path, version in wanted.items()])
        for _, path in group.hierarchies:
            path.mkdir(parents=True, exist_ok=True)
        for controller in limits.controllers():
            version, base = self.controller_roots[controller]
            for name, value in limit_files(version, controller, limits):
                _write(base / task_id / name.rstrip("?"), value, optional=name.endswith("?"))
        return group

    def _holders(self, limits: Limits) -> list[tuple[int, Path]]:
        missing = [name for name in limits.controllers() if name not in self.controller_roots]
        if missing:
            raise OSError(f"{missing[0]} limit: {self.unavailable[missing[0]]}")
        return [self.controller_roots[name] for name in limits.controllers()]

    def leftovers(self) -> list[TaskCgroup]:
        """The cgroups that an earlier start of the same supervisord left here, in a unit or not."""
        roots = [(one.version, one.path / "swarmd" / self.instance) for one in self.hierarchies]
        bases = {path: version for version, path in [*self._bases(), *roots] if path.is_dir()}
        return [
            TaskCgroup([(version, entry)])
            for base, version in bases.items()
            for entry in base.iterdir()
            if entry.is_dir()
        ]

    def close(self) -> None:
        """Take away what `open` made; it stays where a task is in it still."""
        for base in {path for _, path in self._bases()}:
            with contextlib.suppress(OSError):
                base.rmdir()
                base.parent.rmdir()  # of all instances: only the last one can

    def _bases(self) -> list[tuple[int, Path]]:
        return [self.tracker, *self.controller_roots.values()] if self.tracker else []


def _preference(hierarchy: Hierarchy) -> tuple[bool, bool]:
    return hierarchy.version != V2, "pids" not in hierarchy.controllers


def _write(path: Path, text: str, *, optional: bool = False) -> None:
    if optional and not path.exists():
        return
    path.write_text(text)


def _counter(path: Path, name: str) -> int:
    with contextlib.suppress(OSError):
        for line in path.read_text().splitlines():
            key, _, value = line.partition(" ")
            if key == name:
                return int(value)
    return 0


def _number(path: Path) -> int:
    with contextlib.suppress(OSError):
        return int(path.read_text())
    return 0
