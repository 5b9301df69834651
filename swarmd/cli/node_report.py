"""What the parent last wrote of itself and its workers, and whether that parent lives."""

import fcntl
import json
import os
from dataclasses import dataclass, field
from typing import Any, Final, Self

from swarmd.state.state_dir import StateDir
from swarmd.supervision.exits import has_exited

_KILLED: Final = "its parent was killed, and its workers leave"


@dataclass(frozen=True, slots=True)
class NodeReport:
    """run/node.json of a state directory; `alive` comes from the lock, not from the file's age."""

    alive: bool
    facts: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def read(cls, state_dir: StateDir) -> Self:
        """The report as it is now; an unreadable one counts as none. Raises PermissionError."""
        try:
            facts = json.loads(state_dir.node_report.read_bytes())
        except (FileNotFoundError, NotADirectoryError, json.JSONDecodeError):
            facts = {}
        alive = is_locked(state_dir)
        if alive and facts and has_exited(int(facts["pid"])):
            facts |= {"pid": 0, "ready": False, "phase": "stopping", "reason": _KILLED}
        return cls(alive=alive, facts=facts)

    @property
    def refused(self) -> str:
        """Why the managers do not take this host for its node; empty where they do."""
        return self.fact("agent", "refused")

    def fact(self, subprocess: str, name: str) -> str:
        """Return a status value reported by a subprocess, or an empty string."""
        for process in self.facts.get("processes", ()):
            if process["name"] == subprocess:
                return str(process["facts"].get(name, ""))
        return ""

    @property
    def warnings(self) -> list[str]:
        """Problems that do not prevent the node from running."""
        if not self.alive:
            return []
        warnings = [
            self.fact("agent", "manager_error"),
            self.fact("agent", "waiting_tasks"),
            *self.facts.get("warnings", ()),
            *self.fact("manager", "option_warnings").splitlines(),
        ]
        return [warning for warning in warnings if warning]

    @property
    def summary(self) -> str:
        """The node's phase, and the reason if it is not ready."""
        parts = (self.facts.get("phase", "starting"), self.facts.get("reason"))
        return ": ".join(filter(None, parts))

    @property
    def locked(self) -> bool:
        """Whether the node is waiting for its unlock key."""
        return self.alive and self.facts.get("phase") == "locked"

    @property
    def ready(self) -> bool:
        return self.alive and bool(self.facts.get("ready"))

    @property
    def stopping(self) -> bool:
        """Whether it is on its way out: the directory is free soon, and nobody starts by itself."""
        return self.alive and self.facts.get("phase") in ("stopping", "stopped")

    @property
    def pid(self) -> int:
        """The parent's process id; 0 when none lives."""
        return int(self.facts.get("pid", 0)) if self.alive else 0


def is_locked(state_dir: StateDir) -> bool:
    """Whether a swarmd, or a worker that one left behind, owns this state directory now."""
    try:
        descriptor = os.open(state_dir.lock, os.O_RDONLY)
    except (FileNotFoundError, NotADirectoryError):
        return False
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False


def describe_stale_node(place: StateDir) -> str:
    """In a sentence, the process that runs with a directory that was at this path before.

    It was removed since, or something was mounted over it. Empty where there is none.
    """
    lock = os.path.realpath(place.lock)
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):  # noqa: PTH208
        if _holds(pid, (lock, f"{lock} (deleted)")):
            return (
                f"pid {pid} is a swarmd of another directory that was at {place.root} before this"
                f" one: `kill {pid}` ends it"
            )
    return ""


def _holds(pid: int, links: tuple[str, ...]) -> bool:
    directory = f"/proc/{pid}/fd"
    try:
        return any(os.readlink(f"{directory}/{one}") in links for one in os.listdir(directory))  # noqa: PTH115, PTH208
    except OSError:
        return False  # it ended meanwhile, or is not ours
