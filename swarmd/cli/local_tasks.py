"""Read this node's tasks from supervisord's process list."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, Self

from swarmd.cli import supervisord as sv
from swarmd.ctl.json_messages import Program
from swarmd.state.state_dir import StateDir
from swarmd.supervision.exits import describe_exit
from swarmd.system.processes import oom_kills

_ACTIVE_STATES: Final = frozenset({"RUNNING", "STARTING", "STOPPING", "BACKOFF"})
_EXITED: Final = "EXITED"  # a process that was stopped on request is STOPPED instead


@dataclass(frozen=True, slots=True)
class LocalTask:
    """A supervisord program. `id` is empty if it is not a task."""

    service: str
    slot: str
    id: str
    state: str
    pid: int
    started_at: float
    ended_at: float
    exit_code: int | None
    description: str
    cause: str = ""  # why it was killed
    oom_kills: int = 0

    @classmethod
    def from_process_info(cls, info: Mapping[str, Any]) -> Self:
        """Convert supervisord's process info, in which a task is named SERVICE:SLOT.ID."""
        slot, _, task_id = str(info["name"]).rpartition(".")
        ended = info["statename"] == _EXITED
        return cls(
            service=info["group"],
            slot=slot or task_id,
            id=task_id if slot else "",
            state=info["statename"],
            pid=info["pid"],
            started_at=info["start"],
            ended_at=info["stop"] if ended else 0,
            exit_code=info["exitstatus"] if ended else None,
            description="" if info["pid"] else info["description"],
        )

    def with_details(self, details: Mapping[str, Any]) -> Self:
        """Add the plugin's status. supervisord itself reports every signal as exit code -1."""
        if self.pid:
            cgroups = (Path(file).parent for file in details.get("cgroups", ()))
            return replace(self, oom_kills=oom_kills.count(cgroups))
        if not (self.failed and details):
            return self
        cause = describe_exit(-details["signal"]) if details["signal"] else ""
        cause = "out of memory" if details["out_of_memory"] else cause
        return replace(self, exit_code=details["exit_code"], cause=cause)

    @property
    def ended(self) -> bool:
        """Whether the process has started and is no longer running."""
        return self.state not in _ACTIVE_STATES and self.started_at > 0

    @property
    def label(self) -> str:
        """SERVICE.SLOT, or just the service name for a global service."""
        return f"{self.service}.{self.slot}" if self.slot.isdecimal() else self.service

    @property
    def failed(self) -> bool:
        return bool(self.exit_code)


def read(state_dir: StateDir) -> list[LocalTask]:
    """Return the programs of the node's supervisords."""
    tasks = []
    for supervisord in sv.supervisords(state_dir):
        listed = list(map(LocalTask.from_process_info, supervisord.tasks()))
        details = supervisord.task_details()
        tasks += [task.with_details(details.get(task.id, {})) for task in listed]
    return tasks


def by_service(tasks: Iterable[LocalTask]) -> defaultdict[str, list[LocalTask]]:
    services = defaultdict(list)
    for task in tasks:
        if task.id:
            services[task.service].append(task)
    return services


def to_programs(tasks: Iterable[LocalTask]) -> list[Program]:
    """Describe the services of a node whose agent cannot, so that nothing restarts them."""
    return [_to_program(name, own) for name, own in by_service(tasks).items()]


def _to_program(name: str, tasks: list[LocalTask]) -> Program:
    ordered = sorted(tasks, key=lambda task: (not task.ended, task.started_at))
    newest = {task.slot: task for task in ordered}
    # A replica that was stopped on request has been removed, or has moved to another node.
    replicas = [task for task in newest.values() if task.state == _EXITED or not task.ended]
    running = [task for task in replicas if task.state == "RUNNING"]
    state = "running" if running else "exited" if replicas else "stopped"
    if any(task.failed for task in replicas):
        state = "failed"
    elif any(not task.ended and task not in running for task in replicas):
        state = "starting"
    fields = {
        "service_id": name,
        "name": name,
        "state": state,
        "has_problem": state == "failed",
        "running": len(running),
        "desired": len(replicas),
        "restarts": sum(task.state == _EXITED and task not in replicas for task in tasks),
    }
    if last := max((task for task in tasks if task.failed), key=lambda t: t.ended_at, default=None):
        error = ": ".join(filter(None, (f"exit {last.exit_code}", last.cause)))
        failure = {
            "task_id": last.id,
            "at": last.ended_at,
            "exit_code": last.exit_code,
            "err": error,
        }
        fields |= {"last_failure": failure, "reason": error if state == "failed" else ""}
    up_since = max((task.started_at for task in running), default=0.0)
    return Program({"state": fields, "up_since": up_since, "has_crashed": state == "failed"})
