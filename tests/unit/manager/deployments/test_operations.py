"""Stops, starts and restarts that the leader stores and runs."""

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.deployments_pb2 import (
    Deployment,
    ListDeploymentsRequest,
)
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.store import by
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, migration, release

STOP, START, RESTART = Deployment.STOP, Deployment.START, Deployment.RESTART


async def operate(plane, action, **targets):
    result = await plane.finish(await plane.begin_operation(action, **targets))
    assert result.state == Deployment.SUCCEEDED, result.cause
    return result


def running(plane, name="web"):
    own = plane.store.view().tasks.find(by.service(plane.service(name).id))
    return {task.slot or task.node_id: task.id for task in own if tasks.is_running(task)}


@pytest.mark.parametrize(("replicas", "key"), [(2, 2), (None, "b")])
async def test_stopped_replica_outlasts_updates_rollbacks_and_its_leader(plane, replicas, key):
    await plane.connect("b")
    await plane.run(member("web", 1, replicas=replicas))
    task_id = running(plane)[key]
    await operate(plane, STOP, task_ids=[task_id])
    assert (await plane.run(member("web", 2, replicas=replicas))).state == Deployment.SUCCEEDED
    plane.broken.add(("web", 3))
    failed = await plane.run(member("web", 3, replicas=replicas), rollback_on_failure=True)
    assert failed.state == Deployment.ROLLED_BACK
    await operate(plane, RESTART, stacks=["shop"])
    await plane.stop()
    await plane.start_leader()
    await plane.connect("a", "b")
    assert (len(running(plane)), key in running(plane)) == (1, False)
    await operate(plane, START, task_ids=[task_id])
    assert list(plane.versions()) == [2, 2]


async def test_restart_of_a_broken_replica_fails_and_spares_the_other(plane):
    await plane.run(member("web", 1, replicas=2))
    before = running(plane)
    plane.behaviour = lambda task: State.RUNNING if task.id in before.values() else State.FAILED
    result = await plane.finish(await plane.begin_operation(RESTART, task_ids=[before[2]]))
    assert result.cause.startswith("web: failed to start: web.2")
    assert running(plane) == {1: before[1]}


async def test_restart_starts_a_stopped_stack_without_its_migration(plane):
    await plane.run(*release(1))
    await operate(plane, STOP, stacks=["shop"])
    plane.started.clear()
    await operate(plane, RESTART, stacks=["shop"])
    assert (plane.started, len(running(plane))) == ({("web", 1)}, 2)


async def test_restart_does_not_roll_out_a_release_whose_migration_failed(plane):
    await plane.run(*release(1))
    plane.broken.add(("migrate", 2))
    await plane.run(*release(2))
    before = running(plane)
    await operate(plane, RESTART, stacks=["shop"])
    assert list(plane.versions()) == [1, 1]
    assert set(before.values()).isdisjoint(running(plane).values())


async def test_new_leader_finishes_an_ordered_stop(plane):
    await plane.run(member("db", 1), member("web", 1, {labels.DEPENDS_ON: "db"}))
    await plane.stop()
    operation = await plane.begin_operation(
        STOP, service_ids=[plane.service(n).id for n in ("db", "web")]
    )
    assert plane.service("db").spec.replicated.replicas == 1
    await plane.start_leader()
    await plane.connect("a")
    assert (await plane.finish(operation)).state == Deployment.SUCCEEDED
    assert running(plane, "db") == {}


async def test_unknown_target_changes_nothing(plane):
    await plane.run(member("web", 1))
    with pytest.raises(NotFoundError):
        await plane.begin_operation(STOP, stacks=["shop"], service_ids=["gone"])
    assert plane.service().spec.replicated.replicas == 1


async def test_operations_are_not_listed_and_do_not_accumulate(plane):
    deployed = await plane.run(member("web", 1))
    await operate(plane, RESTART, stacks=["shop"])
    await plane.wait(130)
    last = await operate(plane, RESTART, stacks=["shop"])
    listed = await plane.deployments.ListDeployments(ListDeploymentsRequest(), None)
    assert [item.id for item in listed.deployments] == [deployed.id]
    assert {item.id for item in plane.store.view().deployments.find()} == {deployed.id, last.id}


async def test_stop_succeeds_if_a_waiting_deployment_follows_at_once(plane):
    plane.slow.add(("migrate", 1))
    await plane.cancel(await plane.begin(*release(1)))
    await plane.stop()
    operation = await plane.begin_operation(STOP, service_ids=[plane.service("migrate").id])
    await plane.apply(release(2)[0])
    await plane.start_leader()
    await plane.connect("a")
    result = await plane.finish(operation)
    assert (result.state, result.warnings) == (
        Deployment.SUCCEEDED,
        [
            "the run of migrate was cancelled: check its effects",
            "another client has started migrate again",
        ],
    )


async def test_one_replica_of_a_stopped_service_starts_alone(plane):
    await plane.run(member("web", 1, replicas=3))
    web = [plane.service("web").id]
    await operate(plane, STOP, service_ids=web)
    with pytest.raises(FailedPreconditionError, match="only replicas 1 to 3"):
        await plane.begin_operation(START, service_ids=web, slots=[4])
    await operate(plane, START, service_ids=web, slots=[2])
    await plane.stop()
    await plane.start_leader()
    await plane.connect("a")
    assert list(running(plane)) == [2]
    await operate(plane, START, service_ids=web)
    assert sorted(running(plane)) == [1, 2, 3]


async def test_stopped_replicas_start_with_a_new_spec(plane):
    await plane.run(member("web", 1, replicas=3))
    await operate(plane, STOP, task_ids=running(plane).values())
    plane.started.clear()
    spec = member("web", 2, replicas=2)
    await operate(plane, START, service_ids=[plane.service("web").id], spec=spec)
    assert (plane.started, sorted(running(plane))) == ({("web", 2)}, [1, 2])
    assert plane.service("web").deployed_scale.replicas == 2


async def test_dependency_whose_replicas_are_stopped_blocks_nothing(plane):
    await plane.run(member("db", 1, replicas=1))
    await operate(plane, STOP, task_ids=running(plane, "db").values())
    spec = member("web", 1, replicas=1)
    spec.annotations.labels[labels.DEPENDS_ON] = "db"
    await operate(plane, START, spec=spec)
    assert (len(running(plane)), running(plane, "db")) == (1, {})


async def test_stopped_replica_outlasts_a_failed_deployment_of_another_service(plane):
    await plane.run(member("db", 1, replicas=1), member("web", 1))
    await operate(plane, STOP, task_ids=running(plane, "db").values())
    plane.broken.add(("web", 2))
    await plane.run(member("db", 2, replicas=1), member("web", 2))
    await plane.run(member("db", 2, replicas=1), member("web", 3))
    assert running(plane, "db") == {}


@pytest.mark.parametrize(
    ("overlap", "waits"), [("skip", True), ("queue", True), ("replace", False)]
)
async def test_restart_of_a_scheduled_job_follows_its_overlap_policy(plane, overlap, waits):
    job = migration(1)
    job.annotations.name = "report"
    job.annotations.labels.update({labels.CRON: "@every 100h", labels.CRON_OVERLAP: overlap})
    await plane.run(job)
    plane.slow.add(("report", 1))
    target = {"service_ids": [plane.service("report").id]}
    first = await plane.begin_operation(RESTART, **target)
    await plane.wait(10)
    (task,) = plane.running(plane.service("report"))
    second = await plane.begin_operation(RESTART, **target)
    await plane.wait(10)
    assert waits == (task.id in running(plane, "report").values())
    if waits:
        await plane.report(task, State.COMPLETE)
        await plane.wait(10)
    assert plane.get(second).state == Deployment.RUNNING
    (task,) = plane.running(plane.service("report"))
    await plane.report(task, State.COMPLETE)
    assert (await plane.finish(second)).state == Deployment.SUCCEEDED
    assert plane.get(first).state == (Deployment.SUCCEEDED if waits else Deployment.FAILED)


async def begin_waiting_restart(plane, cron, overlap="skip"):
    """Return a job's active task, and a restart that waits for it."""
    job = migration(1)
    job.annotations.name = "report"
    job.annotations.labels.update({labels.CRON: cron, labels.CRON_OVERLAP: overlap})
    plane.slow.add(("report", 1))
    await plane.run(job)
    await plane.wait(70)
    (task,) = plane.running(plane.service("report"))
    return task, await plane.begin_operation(RESTART, service_ids=[task.service_id])


async def test_stop_cancels_a_waiting_restart(plane):
    task, restart = await begin_waiting_restart(plane, "@every 60s")
    await operate(plane, STOP, service_ids=[task.service_id])
    result = await plane.finish(restart)
    assert (Deployment.FAILED, {}) == (result.state, running(plane, "report"))
    assert "it was stopped" in result.cause


async def test_restart_from_an_older_manager_keeps_waiting(plane):
    task, restart = await begin_waiting_restart(plane, "@every 60s")

    def forget_run(tx):
        stored = tx.deployments.copy(plane.get(restart).id)
        stored.members[0].ClearField("run")
        tx.deployments.update(stored)

    await plane.store.update(forget_run)
    await plane.wait(5)
    plane.slow.clear()
    await plane.report(task, State.COMPLETE)
    assert Deployment.SUCCEEDED == (await plane.finish(restart)).state
    assert task.job_iteration.index + 1 == plane.service("report").job_status.job_iteration.index


async def test_queued_run_serves_a_waiting_restart(plane):
    task, restart = await begin_waiting_restart(plane, "@every 20s", "queue")
    for _ in range(2):
        assert Deployment.RUNNING == plane.get(restart).state
        await plane.report(task, State.COMPLETE)
        await plane.wait(30)
        (task,) = plane.running(plane.service("report"))
    assert Deployment.SUCCEEDED == plane.get(restart).state


async def test_cancelled_run_keeps_the_failure_of_its_attempts(plane):
    job = migration(1)
    job.annotations.name, job.annotations.labels[labels.CRON] = "report", "@every 100h"
    job.task.restart.condition = api.RestartPolicy.ON_FAILURE
    job.task.restart.max_attempts = 0
    await plane.run(job)
    target = {"service_ids": [plane.service("report").id]}
    plane.broken = {("report", 1)}
    await plane.begin_operation(RESTART, **target)
    await plane.wait(10)
    assert runs.active(plane.service("report"))
    await operate(plane, STOP, **target)
    await operate(plane, START, **target)
    assert runs.has_failed(plane.service("report"))


@pytest.mark.parametrize("has_failed", [False, True])
async def test_cancelled_run_keeps_the_earlier_result(plane, has_failed):
    job = migration(1)
    job.annotations.name, job.annotations.labels[labels.CRON] = "report", "@every 100h"
    await plane.run(job)
    target = {"service_ids": [plane.service("report").id]}
    plane.broken = {("report", 1)} if has_failed else set()
    await plane.finish(await plane.begin_operation(RESTART, **target))
    plane.broken, plane.slow = set(), {("report", 1)}
    await plane.begin_operation(RESTART, **target)
    await plane.wait(10)
    await operate(plane, STOP, **target)
    await operate(plane, START, **target)
    assert has_failed == runs.has_failed(plane.service("report"))
