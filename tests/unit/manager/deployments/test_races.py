"""Events that occur between a deployment's decision and its transaction, or between two of them."""

import asyncio

import pytest

from swarmd.api.protos.deployments_pb2 import CancelDeploymentRequest
from tests.unit.manager.deployments.stacks import member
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
