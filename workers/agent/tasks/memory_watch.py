"""Request a restart of a task whose memory use stays above its threshold.

The manager replaces the task, so that replicas that grow at the same rate restart one at a time.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.rules.lifecycle import memory_restarts
from workers.agent.common import usage

SAMPLE_SECONDS: Final = 5.0
SAMPLES_ABOVE: Final = 3  # consecutive; a short peak does not cause a restart
RETRY_SAMPLES: Final = 60  # between requests, in case the replacement fails to start


async def watch(
    threshold_bytes: int,
    measure: Callable[[], Awaitable[int]],
    report: Callable[[str], None],
    clock: Clock,
) -> None:
    """Sample until cancelled. Report the request, or "" once usage is below the threshold."""
    above = 0
    while True:
        await clock.sleep(SAMPLE_SECONDS)
        used = await measure()
        above = above + 1 if used > threshold_bytes else 0
        if not above:
            report("")
        elif above % RETRY_SAMPLES == SAMPLES_ABOVE:
            report(memory_restarts.request(used, threshold_bytes))


async def resident_bytes(task: api.Task, status: api.TaskStatus) -> int:
    """Return the memory of all of the task's processes, without the page cache."""
    sample = (await usage.sample([(task, status)])).get(task.id)
    return sample.resident_bytes if sample else 0
