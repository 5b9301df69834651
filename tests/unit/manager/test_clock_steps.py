"""Orchestration continues normally after the clock is set."""

import pytest

from swarmd import api
from swarmd.api import tasks
from tests.unit.manager.control_plane import Condition, ControlPlane, next_release, service
from tests.unit.manager.orchestrators.cluster import State

YEAR = 365 * 86400.0
pytestmark = pytest.mark.parametrize("step", [-7200.0, -YEAR, -53 * YEAR, YEAR])


@pytest.fixture
async def cluster():
    async with ControlPlane() as cluster:
        await cluster.start_leader()
        await cluster.connect("a")
        yield cluster


@pytest.mark.parametrize("reboots", [False, True])
async def test_restart_delay_is_not_extended(cluster, step, reboots):
    web = await cluster.deploy(
        service(restart={"condition": Condition.ANY, "delay": {"seconds": 10}})
    )
    await cluster.crash(web)
    cluster.clock.set(seconds=step)
    if reboots:
        await cluster.start_leader()
        await cluster.connect("a")
    await cluster.wait(15)
    assert ["a"] == cluster.nodes_of(web)


async def test_update_keeps_its_parallelism_and_completes(cluster, step):
    web = service(replicas=4)
    web.spec.update.CopyFrom(api.UpdateConfig(parallelism=1, delay={"seconds": 5}))
    await cluster.deploy(web)
    await cluster.update(web, next_release)
    cluster.clock.set(seconds=step)
    cluster.behaviour = lambda _: State.STARTING
    await cluster.wait(30)
    assert 3 == len(cluster.running(web))

    cluster.behaviour = lambda _: State.RUNNING
    await cluster.wait(60)
    assert ["/srv/v2"] * 4 == [task.spec.container.dir for task in cluster.running(web)]
    assert api.UpdateStatus.UpdateState.COMPLETED == cluster.get(web).update_status.state


async def test_history_keeps_the_latest_tasks(cluster, step):
    web, crashed = await cluster.deploy(service()), []
    for number in range(9):
        if number == 5:
            cluster.clock.set(seconds=step)
        await cluster.wait(10)
        crashed.append(cluster.running(web)[0].id)
        await cluster.crash(web)
    await cluster.wait(5)
    assert set(crashed[-4:]) == {task.id for task in cluster.tasks(web) if tasks.is_terminal(task)}


async def test_completed_task_is_not_run_again(cluster, step):
    once = await cluster.deploy(service(restart={"condition": Condition.ON_FAILURE}))
    await cluster.crash(once)
    await cluster.wait(10)
    await cluster.crash(once)
    cluster.clock.set(seconds=step)
    await cluster.wait(10)
    await cluster.crash(once)
    await cluster.wait(10)
    await cluster.report(cluster.running(once)[0], State.COMPLETE)
    await cluster.start_leader()
    await cluster.connect("a")
    await cluster.wait(10)
    assert [] == cluster.desired(once)
