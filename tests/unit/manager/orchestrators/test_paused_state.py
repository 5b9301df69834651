"""The state of a service whose update was paused by a single crash."""

import pytest

from swarmd.api import services, times
from tests.unit.manager.orchestrators.scheduled_cluster import Update, service, version
from workers.manager.reports.states import StateCache


async def update(cluster, web):
    await cluster.update(web, version("v2"))


async def restart(cluster, web):
    await cluster.update(web, lambda spec: setattr(spec.task, "force_update", 1))


async def roll_back(cluster, web):
    def edit(stored):
        version("v0")(stored.spec)
        stored.spec_version.index += 100
        stored.update_status.state = Update.ROLLBACK_STARTED
        stored.update_status.started_at.CopyFrom(times.timestamp(cluster.clock.now()))

    await cluster.change(web, edit)


async def pause(cluster, change, replicas):
    """Return the service, and a function that reads its state through one cache."""
    web, cache = service(replicas=replicas), StateCache(cluster.store)
    web.origin.author = "root"
    await cluster.deploy(web)
    await cluster.advance(10)
    await change(cluster, web)
    await cluster.crash(web)

    async def state_after(seconds):
        await cluster.advance(seconds)
        assert services.update_paused(cluster.get(web))
        return (await cache.read(cluster.clock.now()))[0].state

    return web, state_after


@pytest.mark.parametrize(
    ("change", "replicas"), [(update, 1), (update, None), (restart, 2), (roll_back, 1)]
)
async def test_state_recovers_once_every_replica_is_stable(cluster, change, replicas):
    web, state_after = await pause(cluster, change, replicas)
    assert [await state_after(4), await state_after(2)] == ["paused", "running"]
    await cluster.advance(70)
    await cluster.crash(web)
    assert await state_after(1) == "running"


async def test_state_stays_paused_while_a_replica_has_the_old_release(cluster):
    _, state_after = await pause(cluster, update, 2)
    assert await state_after(100) == "paused"
