"""Sample the resource use of this node's tasks on demand. Nothing runs in the background."""

import asyncio
from collections.abc import Iterable
from dataclasses import asdict, dataclass

from swarmd import api
from swarmd.api import images, labels, restarts
from workers.task_usage import Usage, UsageReader


@dataclass(frozen=True, slots=True)
class Sample(Usage):
    """The usage of one task."""

    restarts: int
    """How often the replica has restarted since the service was last updated."""


async def sample(tasks: Iterable[tuple[api.Task, api.TaskStatus]]) -> dict[str, Sample]:
    """Return the usage by task ID, for the tasks that have a process."""
    started = [
        (task, status)
        for task, status in tasks
        if status.container.pid and api.TaskState.STARTING <= status.state <= api.TaskState.RUNNING
    ]
    return await asyncio.to_thread(_read, started) if started else {}


def cpu_percent(before: Usage, after: Usage) -> float:
    """Return the CPU use between two samples. 100 is one core."""
    seconds = after.measured_at - before.measured_at
    return 100 * max(0.0, after.cpu_seconds - before.cpu_seconds) / seconds if seconds > 0 else 0.0


def _read(tasks: Iterable[tuple[api.Task, api.TaskStatus]]) -> dict[str, Sample]:
    reader = UsageReader()
    samples = {}
    for task, status in tasks:
        is_container = not images.is_host(task.spec.container.image)
        owner = status.container.container_id if is_container else task.id
        usage = owner and reader.read(status.container.pid, owner, require_cgroup=is_container)
        if usage:
            by_manager = int(task.annotations.labels.get(labels.RESTART_ATTEMPT, 0))
            count = by_manager + restarts.local_restarts(status)
            samples[task.id] = Sample(**asdict(usage), restarts=count)
    return samples
