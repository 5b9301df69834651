"""Events that occur between a deployment's decision and its transaction, or between two of them."""

import asyncio
from random import Random

import pytest

from swarmd import api
from swarmd.api.protos.deployments_pb2 import CancelDeploymentRequest, Deployment
from swarmd.rules.lifecycle import stopping, switching
from tests.unit.manager.common.history.releases import client
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import (
    AFTER_MIGRATION,
    member,
    migration,
    release,
    with_secret,
)
from workers.manager.deployments import changes
from workers.manager.orchestrators import replicated, updater


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr(changes, "_MAX_BATCH_SERVICES", 1)


@pytest.mark.usefixtures("small_batches")
async def test_deployment_that_is_cancelled_between_batches_is_not_written_again(plane):
    request = plane.request(specs=[member(name, 1) for name in "abc"])
    start = asyncio.create_task(plane.deployments.StartDeployment(request, client()))
    while plane.store.view().deployments.get(request.id) is None:  # noqa: ASYNC110
        await asyncio.sleep(0)
    cancel = CancelDeploymentRequest(id=request.id)
    cancelled = (await plane.deployments.CancelDeployment(cancel, client())).deployment
    assert any(item.pending for item in cancelled.members)
    assert cancelled == (await start).deployment


async def test_rollback_lets_the_migration_of_an_earlier_deployment_finish(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    await plane.cancel(await plane.begin(*release(2)))
    (task,) = plane.running(plane.service("migrate"))
    specs = migration(2), member("web", 3, AFTER_MIGRATION)
    deployment = await plane.begin(*specs, rollback_on_failure=True, timeout_seconds=60)
    deployment = await plane.finish(deployment, 80)
    assert [task.id] == [item.id for item in plane.running(plane.service("migrate"))]
    assert State.COMPLETE == plane.get(task).desired_state
    plane.slow.clear()
    assert Deployment.ROLLED_BACK == (await plane.finish(deployment)).state
    assert migration(1) == plane.service("migrate").spec


@pytest.mark.parametrize("cause", ["failed", "stopped", "slow"])
async def test_rotation_does_not_wait_for_a_migration_that_cannot_finish(plane, cause):
    web = with_secret(member("web", 1, AFTER_MIGRATION), await plane.add_secret("key"))
    await plane.run(migration(1), web)
    plane.slow.add(("migrate", 2))
    await plane.apply(stopping.stopped(migration(2)) if cause == "stopped" else migration(2))
    deployment = await plane.begin(action=Deployment.UPDATE_SECRET, subject="key", data=b"two")
    if cause == "failed":
        await plane.report(plane.running(plane.service("migrate"))[0], State.FAILED)
    deployment = await plane.finish(deployment, 620)
    failure = "web: no progress for 10 minutes: waits until migrate has completed"
    expected = (Deployment.RUNNING, "") if cause == "slow" else (Deployment.FAILED, failure)
    assert expected == (deployment.state, deployment.cause)


@pytest.mark.usefixtures("small_batches")
async def test_migration_that_starts_between_batches_is_not_replaced(plane, monkeypatch):
    await plane.run(member("db", 1), migration(1))
    plane.slow.add(("migrate", 1))
    update, job = plane.store.update, plane.service("migrate")

    async def update_and_run_job(change):
        monkeypatch.setattr(plane.store, "update", update)
        result = await update(change)
        await plane.apply(switching.forced(job.spec))
        return result

    monkeypatch.setattr(plane.store, "update", update_and_run_job)
    deployment = await plane.run(member("db", 2), migration(2))
    assert Deployment.FAILED == deployment.state
    assert deployment.cause.startswith("failed to update service migrate: it is running")
    assert [1] == plane.versions("migrate")


async def test_scaling_down_removes_a_task_that_was_created_since_the_plan(plane):
    await plane.run(member("web", 1, replicas=2))
    tx, service = plane.store.view(), plane.service()
    smaller = api.Service(id=service.id, spec=member("web", 1, replicas=1))
    service_slots = await replicated.classify_slots(tx.tasks.find(), smaller)
    steps = list(replicated.plan(tx, smaller, service_slots, plane.clock.now(), Random(0)))

    def replace_and_scale(tx):
        for slot in service_slots.filled.values():
            assert updater.replace(tx, service, slot, plane.clock.now(), Random(slot[0].slot))
        for step in steps:
            step(tx)
        return {task.slot for task in tx.tasks.find() if task.desired_state <= State.RUNNING}

    assert 1 == len(await plane.store.update(replace_and_scale))


async def test_success_does_not_confirm_the_change_of_another_client(plane):
    await plane.run(*release(1), member("worker", 1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*release(2))
    behave = plane.behaviour
    plane.behaviour = lambda task: (
        State.STARTING if task.spec.container.dir == "/v3" else behave(task)
    )
    await plane.apply(member("worker", 3), client("bob"))
    plane.slow.clear()
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state
    assert "unknown" == (await plane.outcomes())[3]


async def test_rollback_replaces_the_tasks_of_a_service_that_was_created_again(plane):
    await plane.run(member("db", 1), member("web", 1))
    await plane.run(member("db", 1), prune=True)
    await plane.run(member("db", 1), member("web", 2))
    assert Deployment.SUCCEEDED == (await plane.run(action=Deployment.ROLLBACK, revision=1)).state
    assert [1] == plane.versions()


async def test_deployment_fails_if_the_update_of_an_earlier_one_rolls_back(plane):
    await plane.run(*release(1))
    plane.broken = {("migrate", 2), ("web", 2)}
    web = member("web", 2, AFTER_MIGRATION, replicas=2, update={"failure_action": "ROLLBACK"})
    assert Deployment.FAILED == (await plane.run(migration(2), web)).state
    assert Deployment.FAILED == (await plane.run(migration(3), web)).state
    assert [1, 1] == plane.versions()
