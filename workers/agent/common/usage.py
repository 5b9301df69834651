"""Sample the resource use of this node's tasks on demand. Nothing runs in the background."""

import asyncio
from collections.abc import Iterable

from swarmd import api
from swarmd.features.task_usage import Sample, Usage, has_process, read_tasks

__all__ = ["Sample", "cpu_percent", "sample"]


async def sample(tasks: Iterable[tuple[api.Task, api.TaskStatus]]) -> dict[str, Sample]:
    """Return the usage by task ID, for the tasks that have a process."""
    started = [(task, status) for task, status in tasks if has_process(status)]
    return await asyncio.to_thread(read_tasks, started) if started else {}


def cpu_percent(before: Usage, after: Usage) -> float:
    """Return the CPU use between two samples. 100 is one core."""
    seconds = after.measured_at - before.measured_at
    return 100 * max(0.0, after.cpu_seconds - before.cpu_seconds) / seconds if seconds > 0 else 0.0
