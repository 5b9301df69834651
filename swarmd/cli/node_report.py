"""Read a node's status report, and check whether the node is running."""

import fcntl
import json
import os
from dataclasses import dataclass, field
from typing import Any, Final, Self

from swarmd.state import mirror
from swarmd.state.state_dir import StateDir
from swarmd.system.processes import proc_stat
from swarmd.system.processes.boot_ids import process_identity
from swarmd.system.processes.process_exits import has_exited

_KILLED: Final = "its parent was killed, and its subprocesses are stopping"


@dataclass(frozen=True, slots=True)
class NodeReport:
    """The content of run/node.json. `alive` indicates whether the state directory is locked."""

    alive: bool
    facts: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def read(cls, state_dir: StateDir) -> Self:
        """Read the report. An invalid or copied one is empty. May raise PermissionError."""
        try:
            facts = json.loads(mirror.read(state_dir.node_report))
        except (FileNotFoundError, NotADirectoryError, ValueError):
            facts = {}
        is_valid = isinstance(facts, dict) and isinstance(facts.get("pid"), int)
        if not is_valid or mirror.is_copied(facts, state_dir):
            facts = {}
        alive = is_locked(state_dir)
        if alive and facts and has_exited(int(facts["pid"])):
            facts |= {"pid": 0, "ready": False, "phase": "stopping", "reason": _KILLED}
        elif alive and _is_pid_reused(facts):  # The new parent has yet to write its report.
            facts |= {"pid": 0, "ready": False, "phase": "starting", "processes": []}
            facts |= {"reason": "", "obstacle": ""}
        if facts.get("unsupervised"):  # The agent's last report is outdated.
            for process in facts["processes"]:
                if process["name"] == "agent":
                    process["facts"] = {}
        return cls(alive=alive, facts=facts)

    @property
    def refused(self) -> str:
        """The reason that the managers reject this host's node identity, if they do."""
        return self.fact("agent", "refused")

    @property
    def has_agent(self) -> bool:
        """Whether the agent is running and has reported that it is ready."""
        processes = self.facts.get("processes", ()) if self.alive else ()
        return any(item["name"] == "agent" and item["state"] == "RUNNING" for item in processes)

    @property
    def lacks_quorum(self) -> bool:
        return self.fact("etcd", "quorum").startswith("none")

    def fact(self, subprocess: str, name: str) -> str:
        """Return a status value reported by a subprocess, or an empty string."""
        for process in self.facts.get("processes", ()):
            if process["name"] == subprocess:
                return str(process["facts"].get(name, ""))
        return ""

    @property
    def problems(self) -> list[dict[str, Any]]:
        """The kind and message of each of the agent's problems, and whether it is a warning."""
        return list(json.loads(self.fact("agent", "problems") or "[]")) if self.alive else []

    @property
    def errors(self) -> list[str]:
        """The problems that keep the node from running tasks normally."""
        return [problem["message"] for problem in self.problems if not problem["warning"]]

    @property
    def warnings(self) -> list[str]:
        """Problems that do not prevent the node from running."""
        if not self.alive:
            return []
        warnings = [
            *(problem["message"] for problem in self.problems if problem["warning"]),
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
    def is_blocked(self) -> bool:
        """Whether the node stays up for its tasks, but needs a repair to become ready."""
        return self.alive and not self.stopping and bool(self.facts.get("obstacle"))

    @property
    def is_unsupervised(self) -> bool:
        """Whether the agent keeps failing, so that its last report of the tasks is outdated."""
        return self.is_blocked and bool(self.facts.get("unsupervised"))

    @property
    def ready(self) -> bool:
        return self.alive and bool(self.facts.get("ready"))

    @property
    def has_settled(self) -> bool:
        """Whether the node's start is over: it is ready, or waits for the operator."""
        return self.ready or self.locked or self.is_blocked

    @property
    def stopping(self) -> bool:
        """Whether the node is exiting and will soon release the state directory."""
        return self.alive and self.facts.get("phase") in ("stopping", "stopped")

    @property
    def pid(self) -> int:
        """The parent's PID, or 0 if it is not running."""
        return int(self.facts.get("pid", 0)) if self.alive else 0

    def runs_outside(self, supervisord_pid: int) -> bool:
        """Return whether a node is running that this supervisord has not started."""
        if not (pid := self.pid):
            return False
        pid = self.facts.get("parent", pid)  # hidepid hides the node, because it is not dumpable.
        try:
            while pid not in (0, supervisord_pid):  # Its command may be a wrapper.
                pid = int(proc_stat.read(pid)[proc_stat.PARENT])
        except OSError:  # /proc may hide another user's supervisord
            return not has_exited(self.pid)
        return not pid

    @property
    def starter(self) -> str:
        """Describe what has started the running node."""
        if url := self.facts.get("supervisord"):
            return f"the supervisord at {url}"
        return "a terminal or another program"


def _is_pid_reused(facts: dict[str, Any]) -> bool:
    saved = facts.get("process")
    return bool(saved) and process_identity(facts["pid"]) not in ("", saved)


def is_locked(state_dir: StateDir) -> bool:
    """Return whether a node or one of its orphaned subprocesses holds the lock."""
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


def describe_stale_node(state_dir: StateDir) -> str:
    """Describe a node whose state directory at this path was removed or hidden by a mount.

    Return "" if there is no such process.
    """
    lock = os.path.realpath(state_dir.lock)
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):  # noqa: PTH208
        if _has_open(pid, (lock, f"{lock} (deleted)")):
            return (
                f"pid {pid} is a swarmd that still uses a previous directory at {state_dir.root}:"
                f" stop it with `kill {pid}`"
            )
    return ""


def _has_open(pid: int, links: tuple[str, ...]) -> bool:
    directory = f"/proc/{pid}/fd"
    try:
        return any(os.readlink(f"{directory}/{fd}") in links for fd in os.listdir(directory))  # noqa: PTH115, PTH208
    except OSError:
        return False  # the process has exited or belongs to another user
