"""This node's tasks as supervisord tells of them, and what they make of each service (pure)."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

_LIVES: Final = frozenset({"RUNNING", "STARTING", "STOPPING", "BACKOFF"})
_ENDED: Final = "EXITED"  # by itself; one that was told to is STOPPED
_TAIL_BYTES: Final = 4096


@dataclass(frozen=True, slots=True)
class LocalTask:
    """One program of a supervisord; an `id` only tasks have."""

    service: str
    slot: str
    id: str
    state: str
    pid: int
    started_at: float
    ended_at: float
    exit_code: int | None
    description: str

    @classmethod
    def from_process_info(cls, info: Mapping[str, Any]) -> Self:
        """From supervisord's own words; a task is called SERVICE:SLOT.ID there."""
        slot, _, task_id = str(info["name"]).rpartition(".")
        ended = info["statename"] == _ENDED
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

    @property
    def ended(self) -> bool:
        """Whether it ran and has ended."""
        return self.state not in _LIVES and self.started_at > 0

    @property
    def label(self) -> str:
        """As `service ps` has it; a global service has one task on a node, and no slots."""
        return f"{self.service}.{self.slot}" if self.slot.isdecimal() else self.service

    @property
    def failed(self) -> bool:
        return bool(self.exit_code)


def summarize_services(
    tasks: Iterable[LocalTask], measured: Mapping[int, tuple[float, int]]
) -> list[dict[str, Any]]:
    """A row for each service: how many of its slots here run, what they use, its last failure."""
    services: dict[str, list[LocalTask]] = {}
    for task in tasks:
        services.setdefault(task.service, []).append(task)
    return [_service(name, found, measured) for name, found in sorted(services.items())]


def _service(
    name: str, tasks: list[LocalTask], measured: Mapping[int, tuple[float, int]]
) -> dict[str, Any]:
    newest = {
        task.slot: task
        for task in sorted(tasks, key=lambda task: (not task.ended, task.started_at))
    }
    former = [task for task in tasks if task.state == _ENDED and task is not newest[task.slot]]
    use = [measured[task.pid] for task in tasks if task.pid in measured]
    failed = max((task for task in tasks if task.failed), key=lambda t: t.ended_at, default=None)
    return {
        "name": name,
        "running": len({task.slot for task in tasks if task.state == "RUNNING"}),
        "wanted": len({task.slot for task in tasks if not task.ended}),
        "restarts": len(former),
        "cpu_percent": round(sum(cpu for cpu, _ in use), 1) if use else None,
        "memory_bytes": sum(memory for _, memory in use) if use else None,
        "last_failure": failed
        and {"task": failed.id, "exit_code": failed.exit_code, "at": failed.ended_at},
    }


def last_line(directory: Path) -> str:
    """What a task wrote last, to stderr before stdout; for a terminal, whatever is in it."""
    for name in ("stderr.log", "stdout.log"):
        try:
            with (directory / name).open("rb") as file:
                file.seek(max(0, file.seek(0, 2) - _TAIL_BYTES))
                said = file.read().decode(errors="replace")
        except OSError:
            continue
        if lines := [line.strip() for line in said.splitlines() if line.strip()]:
            return "".join(letter if letter.isprintable() else "·" for letter in lines[-1])
    return ""
