"""Which task exits count as update failures."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import tasks, times
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from tests.unit.manager.orchestrators.updates import (
    Action,
    Order,
    begin,
    config,
    fails,
    image,
    images,
    service,
)
from workers.manager.orchestrators.replica_restarts import replacements

Condition = api.RestartPolicy.RestartCondition
Update = api.UpdateStatus.UpdateState


async def test_failure_during_delay_counts_after_monitor_period():
    async with Cluster() as cluster:
        await begin(cluster, web := service(4, config(delay=30, monitor=5)))
        await cluster.update(web, image("new"))
        (new,) = [task for task in cluster.running(web) if task.spec.container.image == "new"]
        await cluster.advance(12)
        await cluster.report(new, State.FAILED)
        await cluster.advance(60)
        assert Update.PAUSED == cluster.get(web).update_status.state


async def test_failure_pauses_single_replica_update():
    async with Cluster() as cluster:
        await begin(cluster, web := builders.service(replicas=1))
        cluster.behaviour = lambda task: (
            State.REJECTED if task.spec.container.image == "bad" else State.RUNNING
        )
        await cluster.update(web, image("bad"))
        assert Update.PAUSED == cluster.get(web).update_status.state


@pytest.mark.parametrize(
    ("outcome", "expected"),
    [(State.FAILED, Update.ROLLBACK_PAUSED), (State.RUNNING, Update.ROLLBACK_COMPLETED)],
)
async def test_rollback_is_judged_by_a_restart_that_precedes_it(outcome, expected):
    async with Cluster() as cluster:
        await begin(cluster, web := service(1, rollback=config(monitor=5)))
        (crashed,) = cluster.running(web)
        await cluster.stop()
        await cluster.advance(1)
        await cluster.update(web, image("old"))
        await cluster.report(crashed, State.FAILED)

        def roll_back_and_restart(tx):
            stored, now = tx.services.copy(web.id), cluster.clock.now()
            stored.update_status.state = Update.ROLLBACK_STARTED
            stored.update_status.started_at.CopyFrom(times.timestamp(now))
            stored = tx.services.update(stored)
            replacements.replace(tx, tx.tasks.get(crashed.id), stored, now, Random(99))

        await cluster.store.update(roll_back_and_restart)
        cluster.behaviour = lambda _: outcome
        await cluster.start_leader()
        assert Update.ROLLBACK_COMPLETED != cluster.get(web).update_status.state
        await cluster.advance(60)
        assert expected == cluster.get(web).update_status.state


def with_restart(condition, max_attempts=0):
    task = api.TaskSpec(container=builders.container())
    task.restart.condition = condition
    task.restart.max_attempts = max_attempts
    return task


@pytest.mark.parametrize(
    ("condition", "state"),
    [
        (Condition.NONE, Update.COMPLETED),
        (Condition.ON_FAILURE, Update.COMPLETED),
        (Condition.ANY, Update.PAUSED),
    ],
)
async def test_completion_is_failure_only_with_condition_any(condition, state):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, oneshot := service(1, task_spec=with_restart(condition)))
        await cluster.update(oneshot, lambda spec: setattr(spec.task, "force_update", 1))
        await cluster.advance(6)
        assert state == cluster.get(oneshot).update_status.state


@pytest.mark.parametrize(("before", "state"), [("ends", "COMPLETED"), ("runs", "PAUSED")])
async def test_completion_with_limited_attempts_depends_on_previous_task(before, state):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: (
            State.RUNNING if before == "runs" and not task.spec.force_update else State.COMPLETE
        )
        await begin(
            cluster, oneshot := service(1, task_spec=with_restart(Condition.ANY, max_attempts=1))
        )
        await cluster.advance(20)
        await cluster.update(oneshot, lambda spec: setattr(spec.task, "force_update", 1))
        await cluster.advance(20)
        assert Update.Value(state) == cluster.get(oneshot).update_status.state


async def test_engine_loss_is_not_update_failure():
    async with Cluster() as cluster:
        await begin(cluster, web := service(1))
        await cluster.update(web, image("new"))
        (new,) = cluster.running(web)

        def lose_engine(task):
            task.status.state = State.FAILED
            task.status.err = tasks.engine_lost_message(task.id, "Docker Engine")

        await cluster.change(new, lose_engine)
        await cluster.advance(20)
        assert ["new"] == images(cluster.running(web))
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_rollback_does_not_restart_failed_version():
    async with Cluster() as cluster:
        update_config = config(failure_action=Action.ROLLBACK, order=Order.START_FIRST)
        await begin(cluster, web := service(2, update_config))
        before = cluster.running(web)
        cluster.behaviour = fails("bad")
        await cluster.update(web, image("bad"))
        await cluster.advance(10)
        assert before == cluster.running(web)
        assert ["bad", "host", "host"] == images(cluster.tasks(web))


async def test_paused_update_does_not_restart_next_to_running_task():
    async with Cluster(agent=False) as cluster:
        web = builders.service("web")
        web.update_status.state = Update.PAUSED
        old, new = (builders.task(web, state=State.RUNNING) for _ in range(2))
        await cluster.create(web, old, new)
        await cluster.start_leader()
        await cluster.report(new, State.FAILED)
        await cluster.advance(60)
        assert {old.id, new.id} == {task.id for task in cluster.tasks(web)}
