"""Events that occur between a deployment's decision and its transaction, or between two of them."""

import asyncio

import pytest

from swarmd.api.protos.deployments_pb2 import CancelDeploymentRequest, Deployment
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import (
    AFTER_MIGRATION,
    member,
    migration,
    release,
    with_secret,
)
from tests.unit.manager.history.releases import client
from workers.manager.deployments import changes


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
