"""Updates that reload tasks in place, and restarts above a memory threshold."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.api.conditions import TaskCondition
from swarmd.rules.lifecycle import memory_restarts, reloads
from swarmd.rules.settings import kinds
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from tests.unit.manager.orchestrators.updates import config, fails, image, service

Update = api.UpdateStatus.UpdateState


async def begin(cluster, *, is_current=True, **update):
    node = builders.node()
    if is_current:
        kinds.describe(node.description)
    web = service(replicas=3, update=config(**update), labels={"swarmd.reload-signal": "HUP"})
    web.spec.task.container.configs.add(config_id="one", file={"name": "site"})
    await cluster.create(node, web)
    await cluster.start_leader()
    return web


def new_config(spec):
    spec.task.container.configs[0].config_id = "two"


def config_ids(cluster, web):
    return [task.spec.container.configs[0].config_id for task in cluster.running(web)]


def task_ids(cluster, web):
    return {task.id for task in cluster.running(web)}


async def acknowledge(cluster, task, error=""):
    def edit(updated):
        updated.status.message, updated.status.err = reloads.acknowledgement(updated), error
        updated.status.applied_at.CopyFrom(times.timestamp(cluster.clock.now()))

    await cluster.change(task, edit)


async def test_next_reload_waits_for_the_agent_and_the_delay_across_leaders():
    async with Cluster() as cluster:
        web = await begin(cluster, delay=10)
        before = cluster.running(web)
        await cluster.advance(100)
        await cluster.update(web, new_config)
        await cluster.start_leader()
        await cluster.advance(100)
        assert ["two", "one", "one"] == config_ids(cluster, web)
        await acknowledge(cluster, before[0])
        await cluster.advance(9)
        assert ["two", "one", "one"] == config_ids(cluster, web)
        for task in before[1:]:
            await cluster.advance(11)
            await acknowledge(cluster, task)
        await cluster.advance(10)
        assert ["two"] * 3 == config_ids(cluster, web)
        assert {task.id for task in before} == task_ids(cluster, web)
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_failed_reload_pauses_the_update():
    async with Cluster() as cluster:
        web = await begin(cluster)
        await cluster.update(web, new_config)
        await acknowledge(
            cluster, cluster.running(web)[0], f"{TaskCondition.RELOAD_FAILED.prefix}no space"
        )
        assert Update.PAUSED == cluster.get(web).update_status.state
        assert ["two", "one", "one"] == config_ids(cluster, web)


@pytest.mark.parametrize(("seconds", "state"), [(4, Update.PAUSED), (6, Update.UPDATING)])
async def test_exit_counts_during_the_monitor_period_of_the_reload(seconds, state):
    async with Cluster() as cluster:
        web = await begin(cluster, monitor=5)
        await cluster.advance(1000)
        await cluster.update(web, new_config)
        first = cluster.running(web)[0]
        await acknowledge(cluster, first)
        await cluster.advance(seconds)
        await cluster.report(first, State.FAILED)
        assert state == cluster.get(web).update_status.state


@pytest.mark.parametrize("reason", ["old node", "new mode", "new image"])
async def test_tasks_are_replaced_if_a_reload_is_not_enough(reason):
    def edit(spec):
        new_config(spec)
        if reason == "new mode":
            spec.task.container.configs[0].file.mode = 0o600
        elif reason == "new image":
            spec.task.container.image = "new"

    async with Cluster() as cluster:
        web = await begin(cluster, is_current=reason != "old node")
        before = task_ids(cluster, web)
        await cluster.update(web, edit)
        assert ["two"] * 3 == config_ids(cluster, web)
        assert before.isdisjoint(task_ids(cluster, web))


async def test_task_that_has_just_crashed_is_replaced():
    async with Cluster() as cluster:
        web = await begin(cluster, parallelism=0)
        await cluster.report(cluster.running(web)[0], State.FAILED)
        await cluster.advance(10)
        restarted, *others = cluster.running(web)
        await cluster.update(web, new_config)
        assert ["two"] * 3 == config_ids(cluster, web)
        assert restarted.id not in task_ids(cluster, web)
        assert {task.id for task in others} < task_ids(cluster, web)


def exceed_threshold(task):
    task.status.err = memory_restarts.request(2 << 20, 1 << 20)


async def test_replicas_above_the_threshold_restart_one_at_a_time():
    async with Cluster() as cluster:
        web = await begin(cluster, delay=30)
        before = task_ids(cluster, web)
        await cluster.stop()
        for task in cluster.running(web):
            await cluster.change(task, exceed_threshold)
        await cluster.start_leader()
        await cluster.advance(20)
        assert 2 == len(before & task_ids(cluster, web))
        await cluster.advance(100)
        assert (3, set()) == (len(cluster.running(web)), before & task_ids(cluster, web))


async def test_restart_during_a_paused_update_leaves_one_task_in_the_slot():
    async with Cluster() as cluster:
        web = await begin(cluster, monitor=5, order=api.UpdateConfig.UpdateOrder.START_FIRST)
        cluster.behaviour = fails("bad")
        await cluster.update(web, image("bad"))
        await cluster.advance(10)
        assert Update.PAUSED == cluster.get(web).update_status.state
        old = cluster.running(web)[-1]
        await cluster.change(old, exceed_threshold)
        await cluster.advance(60)
        (new,) = (task for task in cluster.desired(web) if task.slot == old.slot)
        assert (State.RUNNING, old.spec) == (new.status.state, new.spec)
        assert old.id != new.id
