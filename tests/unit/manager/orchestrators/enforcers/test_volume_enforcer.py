"""Tests for the volume enforcer."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

from swarmd import api
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.orchestrators.enforcers.volume_enforcer import VolumeEnforcer

State = api.TaskState
Availability = api.VolumeSpec.VolumeAvailability


@asynccontextmanager
async def enforcing(*objects: Any) -> AsyncIterator[Store]:
    clock = FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        await store_helpers.add(store, *objects)
        running = asyncio.create_task(VolumeEnforcer(store, clock, Random(0)).run())
        await settle()
        yield store
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def settle() -> None:
    for _ in range(30):
        await asyncio.sleep(0)


async def set_availability(store: Store, volume: api.Volume, availability: int) -> None:
    await store_helpers.edit(
        store, volume, lambda copy: setattr(copy.spec, "availability", availability)
    )
    await settle()


def task_using(volume: api.Volume, **fields: Any) -> api.Task:
    return builders.task(**{"state": State.RUNNING, "volumes": [{"id": volume.id}], **fields})


def states(store: Store) -> dict[str, int]:
    return {task.id: task.status.state for task in store.view().tasks.find()}


async def test_drain_rejects_only_active_tasks_of_volume() -> None:
    data, other = builders.volume(), builders.volume()
    live, finished = task_using(data), task_using(data, state=State.COMPLETE)
    stopping, elsewhere = task_using(data, desired_state=State.SHUTDOWN), task_using(other)
    async with enforcing(data, other, live, finished, stopping, elsewhere) as store:
        await set_availability(store, data, Availability.PAUSE)
        assert State.RUNNING == states(store)[live.id]
        await set_availability(store, data, Availability.DRAIN)
        expected = {
            live.id: State.REJECTED,
            finished.id: State.COMPLETE,
            stopping.id: State.RUNNING,
            elsewhere.id: State.RUNNING,
        }
        assert expected == states(store)
        rejected = store.view().tasks.get(live.id)
        assert rejected is not None
        assert "task rejected by volume enforcer" == rejected.status.message
        assert "attached to volume which is being drained" == rejected.status.err
        assert State.RUNNING == rejected.desired_state


async def test_drained_volume_is_enforced_at_startup() -> None:
    data = builders.volume()
    data.spec.availability = Availability.DRAIN
    async with enforcing(data, live := task_using(data)) as store:
        assert {live.id: State.REJECTED} == states(store)


async def test_task_assigned_after_drain_is_rejected() -> None:
    data = builders.volume()
    data.spec.availability = Availability.DRAIN
    late = builders.task(state=State.PENDING)
    async with enforcing(data, late) as store:

        def assign(copy: api.Task) -> None:
            copy.status.state = State.ASSIGNED
            copy.volumes.add(id=data.id)

        await store_helpers.edit(store, late, assign)
        await settle()
        assert {late.id: State.REJECTED} == states(store)
