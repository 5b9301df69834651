"""A running reaper, and builders for its tasks."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

from swarmd import api
from swarmd.api import times
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add
from workers.manager.orchestrators.reaper import Reaper

State = api.TaskState


def finished_tasks(service, count, slot=1, state=State.FAILED, **fields):
    """Build finished tasks, oldest first."""
    return [
        with_timestamp(
            builders.task(service, state=state, desired_state=State.SHUTDOWN, slot=slot, **fields),
            n,
        )
        for n in range(count)
    ]


def with_timestamp(task, seconds):
    task.status.applied_at.CopyFrom(times.timestamp(seconds))
    return task


def job(total=3):
    service = builders.service()
    service.spec.replicated_job.total_completions = total
    service.job_status.job_iteration.index = 2
    return service


@asynccontextmanager
async def open_store(*objects, history=5):
    clock = FakeClock()
    cluster = builders.cluster()
    cluster.spec.orchestration.task_history_retention_limit = history
    async with Store(MemoryBackend(), clock) as store:
        await add(store, cluster, *objects)
        yield store, clock


@asynccontextmanager
async def reaping(*objects, history=5):
    async with open_store(*objects, history=history) as (store, clock):
        running = asyncio.create_task(Reaper(store, clock, Random(0)).run())
        await sweep(clock)
        yield store, clock
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def sweep(clock):
    for _ in range(40):
        await asyncio.sleep(0)
    clock.advance(seconds=0.25)
    for _ in range(40):
        await asyncio.sleep(0)


def remaining_ids(store):
    return {task.id for task in store.view().tasks.find()}
