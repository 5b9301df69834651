"""Which ends of its tasks an update takes for failures."""

import pytest

from swarmd import api
from swarmd.api import tasks
from tests.support import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from tests.unit.manager.orchestrators.test_updater import (
    Action,
    Order,
    begin,
    config,
    fails,
    image,
    images,
    service,
)

Condition = api.RestartPolicy.RestartCondition
Update = api.UpdateStatus.UpdateState


async def test_a_failure_before_the_next_ones_turn_counts_after_a_short_monitor_period():
    async with Cluster() as cluster:
        await begin(cluster, web := service(4, config(delay=30, monitor=5)))
        await cluster.update(web, image("new"))
        (new,) = [one for one in cluster.running(web) if one.spec.container.image == "new"]
        await cluster.advance(12)
        await cluster.report(new, State.FAILED)
        await cluster.advance(60)
        assert Update.PAUSED == cluster.get(web).update_status.state


async def test_the_only_task_of_a_service_pauses_its_update_too():
    async with Cluster() as cluster:
        await begin(cluster, web := builders.service(replicas=1))
        cluster.behaviour = lambda task: (
            State.REJECTED if task.spec.container.image == "bad" else State.RUNNING
        )
        await cluster.update(web, image("bad"))
        assert Update.PAUSED == cluster.get(web).update_status.state


def restarts(condition, most=0):
    task = api.TaskSpec(container=builders.container())
    task.restart.condition = condition
    task.restart.max_attempts = most
    return task


@pytest.mark.parametrize(
    ("condition", "state"),
    [
        (Condition.NONE, Update.COMPLETED),
        (Condition.ON_FAILURE, Update.COMPLETED),
        (Condition.ANY, Update.PAUSED),
    ],
)
async def test_a_task_that_did_its_work_is_a_failure_only_where_it_is_to_run_on(condition, state):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, once := service(1, task_spec=restarts(condition)))
        await cluster.update(once, lambda spec: setattr(spec.task, "force_update", 1))
        await cluster.advance(6)
        assert state == cluster.get(once).update_status.state


@pytest.mark.parametrize(("before", "state"), [("ends", "COMPLETED"), ("runs", "PAUSED")])
async def test_a_program_with_a_few_attempts_may_end_well_if_it_did_so_before(before, state):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: (
            State.RUNNING if before == "runs" and not task.spec.force_update else State.COMPLETE
        )
        await begin(cluster, once := service(1, task_spec=restarts(Condition.ANY, most=1)))
        await cluster.advance(20)
        await cluster.update(once, lambda spec: setattr(spec.task, "force_update", 1))
        await cluster.advance(20)
        assert Update.Value(state) == cluster.get(once).update_status.state


async def test_a_task_that_went_with_its_engine_is_no_failure_of_the_update():
    async with Cluster() as cluster:
        await begin(cluster, web := service(1))
        await cluster.update(web, image("new"))
        (new,) = cluster.running(web)

        def gone(own):
            own.status.state = State.FAILED
            own.status.err = tasks.engine_lost_message(own.id, "Docker Engine")

        await cluster.change(new, gone)
        await cluster.advance(20)
        assert ["new"] == images(cluster.running(web))
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_a_rollback_to_tasks_that_run_still_makes_no_more_of_the_spec_that_failed():
    async with Cluster() as cluster:
        back = config(failure_action=Action.ROLLBACK, order=Order.START_FIRST)
        await begin(cluster, web := service(2, back))
        before = cluster.running(web)
        cluster.behaviour = fails("bad")
        await cluster.update(web, image("bad"))
        await cluster.advance(10)
        assert before == cluster.running(web)
        assert ["bad", "host", "host"] == images(cluster.tasks(web))


async def test_while_an_update_is_paused_a_slot_that_works_gets_no_second_task():
    async with Cluster(agent=False) as cluster:
        web = builders.service("web")
        web.update_status.state = Update.PAUSED
        old, new = (builders.task(web, state=State.RUNNING) for _ in range(2))
        await cluster.create(web, old, new)
        await cluster.start_leader()
        await cluster.report(new, State.FAILED)
        await cluster.advance(60)
        assert {old.id, new.id} == {one.id for one in cluster.tasks(web)}
