"""Summarize this node's tasks from supervisord's process list."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, Self

from swarmd.supervision.exits import describe_exit
from swarmd.system import oom_kills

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


def summarize_services(
    tasks: Iterable[LocalTask],
    usage: Mapping[int, tuple[float, int]],
    replicas: Mapping[str, int],
    impaired: Collection[str] = (),
) -> list[dict[str, Any]]:
    """Return each service's local replica counts, resource usage and last failure.

    `replicas` has the agent's counts, which include the tasks that supervisord has no process for.
    `impaired` has the IDs of the unhealthy and terminating tasks.
    """
    services: dict[str, list[LocalTask]] = {name: [] for name in replicas}
    for task in tasks:
        services.setdefault(task.service, []).append(task)
    return [
        _summarize(name, members, usage, replicas.get(name, 0), impaired)
        for name, members in sorted(services.items())
    ]


def _summarize(
    name: str,
    tasks: list[LocalTask],
    usage: Mapping[int, tuple[float, int]],
    replicas: int,
    impaired: Collection[str],
) -> dict[str, Any]:
    newest = {
        task.slot: task
        for task in sorted(tasks, key=lambda task: (not task.ended, task.started_at))
    }
    replaced = [task for task in tasks if task.state == _EXITED and task is not newest[task.slot]]
    samples = [usage[task.pid] for task in tasks if task.pid in usage]
    failed = max((task for task in tasks if task.failed), key=lambda t: t.ended_at, default=None)
    return {
        "name": name,
        "running": len(
            {task.slot for task in tasks if task.state == "RUNNING" and task.id not in impaired}
        ),
        "wanted": max(replicas, len({task.slot for task in tasks if not task.ended})),
        "restarts": len(replaced),
        "oom_kills": sum(task.oom_kills for task in tasks),
        "cpu_percent": round(sum(cpu for cpu, _ in samples), 1) if samples else None,
        "memory_bytes": sum(memory for _, memory in samples) if samples else None,
        "last_failure": failed
        and {"task": failed.id, "exit_code": failed.exit_code, "at": failed.ended_at}
        | ({"cause": failed.cause} if failed.cause else {}),
    }
