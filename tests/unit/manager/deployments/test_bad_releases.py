"""A rollback gets out of a canary, a deployment that only fails, and a paused rollback."""

import pytest

from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RestoreServiceRequest
from swarmd.errors import FailedPreconditionError
from tests.unit.manager.common.history.releases import client
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member

ROLLBACK = {"action": Deployment.ROLLBACK}
ONE_BY_ONE = {"parallelism": 1, "delay": {"seconds": 10}}


def web(version, **fields):
    return member("web", version, replicas=3, **fields)


async def start_canaries(plane, *versions):
    for version in (1, 2):
        await plane.run(web(version), member("worker", version))
    for version in versions:
        await plane.canary(web(version))
        await plane.wait(70)


@pytest.mark.parametrize("versions", [[3], [3, 4]])
@pytest.mark.parametrize("is_refused", [False, True])
async def test_rollback_ends_a_canary_and_changes_nothing_else(plane, versions, is_refused):
    await start_canaries(plane, *versions)
    if is_refused:
        with pytest.raises(FailedPreconditionError):
            await plane.begin(web(5), member("worker", 5))
    assert Deployment.SUCCEEDED == (await plane.run(**ROLLBACK)).state
    assert ([2, 2, 2], [2]) == (plane.versions(), plane.versions("worker"))
    await (plane.assert_nothing_to_undo() if is_refused else plane.run(**ROLLBACK))
    assert ([2, 2, 2], [2]) == (plane.versions(), plane.versions("worker"))


async def test_rollback_of_a_later_deployment_also_ends_the_canary(plane):
    await start_canaries(plane, 3)
    await plane.run(web(3), member("worker", 3))
    await plane.run(**ROLLBACK)
    assert ([2, 2, 2], [2]) == (plane.versions(), plane.versions("worker"))


async def test_automatic_rollback_does_not_promote_a_canary(plane):
    await start_canaries(plane, 3)
    plane.broken.add(("worker", 3))
    result = await plane.run(web(2), member("worker", 3), rollback_on_failure=True)
    assert (Deployment.ROLLED_BACK, [2, 2, 2]) == (result.state, plane.versions())


async def test_service_does_not_return_to_an_earlier_canary(plane):
    await start_canaries(plane, 3, 4)
    assert 2 == (await plane.history()).rollback.number


async def roll_back_stack(plane):
    return await plane.run(**ROLLBACK)


async def roll_back_service(plane):
    service = plane.service()
    target = (await plane.history()).rollback
    request = RestoreServiceRequest(service_id=service.id, number=target.number)
    await plane.api.RestoreService(request, client())
    return await plane.finish(await plane.begin_wait(Deployment.RESTORE))


@pytest.mark.parametrize("first", [roll_back_stack, roll_back_service])
@pytest.mark.parametrize("again", [roll_back_stack, roll_back_service])
@pytest.mark.parametrize("failures", [1, 2])
async def test_repeating_a_failed_rollback_finishes_it(plane, first, again, failures):
    for version in (1, 2):
        await plane.run(web(version, rollback=ONE_BY_ONE, update=ONE_BY_ONE))
    plane.broken.add(("web", 1))
    for _ in range(failures):
        assert Deployment.ROLLED_BACK == (await first(plane)).state
        assert [2, 2, 2] == plane.versions()
    plane.broken.clear()
    result = await again(plane)
    assert (Deployment.SUCCEEDED, [1, 1, 1]) == (result.state, plane.versions()), result.cause


@pytest.mark.parametrize("first", [roll_back_stack, roll_back_service])
@pytest.mark.parametrize("again", [roll_back_stack, roll_back_service])
async def test_rollback_keeps_its_target_if_its_way_back_fails_too(plane, first, again):
    for version in (1, 2):
        await plane.run(web(version, rollback=ONE_BY_ONE, update=ONE_BY_ONE))
    plane.broken |= {("web", 1), ("web", 2)}
    assert Deployment.FAILED == (await first(plane)).state
    plane.broken.clear()
    await plane.wait(10)  # A rollback does not wait for replicas that already have its target.
    result = await again(plane)
    assert (Deployment.SUCCEEDED, [1, 1, 1]) == (result.state, plane.versions()), result.cause


@pytest.mark.parametrize("again", [roll_back_stack, roll_back_service])
async def test_repeating_a_paused_rollback_finishes_it(plane, again):
    for version in (1, 2):
        await plane.run(web(version, rollback=ONE_BY_ONE, update=ONE_BY_ONE))
    plane.broken.add(("web", 1))
    await plane.roll_back("web")  # Nothing follows the rollback of a Docker client.
    await plane.wait(20)
    assert (True, [2, 2]) == (services.update_paused(plane.service()), plane.versions())
    plane.broken.clear()
    result = await again(plane)
    assert (Deployment.SUCCEEDED, [1, 1, 1]) == (result.state, plane.versions()), result.cause


async def test_rollback_succeeds_if_a_replica_runs_again_after_a_short_outage(plane):
    config = {"update": ONE_BY_ONE, "rollback": {"monitor": {"seconds": 8}}}
    await plane.run(web(1, **config))
    plane.broken.add(("web", 2))
    deployment = await plane.begin(web(2, **config), rollback_on_failure=True)
    for _ in range(4):
        await plane.advance(1)
    for _ in range(3):
        await plane.report(plane.running(plane.service())[-1], State.FAILED)
        await plane.advance(1)
    result = await plane.finish(deployment)
    assert (Deployment.ROLLED_BACK, [1, 1, 1]) == (result.state, plane.versions()), result.cause
