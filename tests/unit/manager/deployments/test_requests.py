"""The last request to deploy, roll back or remove a stack wins."""

import pytest

from swarmd.api.protos.deployments_pb2 import Deployment, StartRemovalRequest
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from tests.unit.manager.common.history.releases import client
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, release

ROLLBACK = {"action": Deployment.ROLLBACK}


async def start(plane, request):
    request.after = max(
        item.sequence for item in plane.store.view().deployments.find() if item.locks
    )
    return await plane.send_request(request)


async def test_only_the_last_waiting_deployment_runs(plane):
    first = await plane.begin(member("web", 1))
    requests = [await plane.queue(member("web", n), author=f"user{n}") for n in (2, 3, 4, 5)]
    await plane.finish(first)
    results = [await plane.finish((await start(plane, item)).deployment) for item in requests]
    assert [Deployment.FAILED] * 3 + [Deployment.SUCCEEDED] == [item.state for item in results]
    assert "a later deployment by user3 on a replaced it before it started" == results[0].cause
    assert {("web", 1), ("web", 5)} == plane.started


async def test_request_is_replaced_even_after_its_successor_has_ended(plane):
    await plane.run(member("web", 1))
    slow, quick = [await plane.queue(member("web", version)) for version in (2, 3)]
    await plane.finish((await start(plane, quick)).deployment)
    assert Deployment.FAILED == (await start(plane, slow)).deployment.state
    await plane.wait(130)
    await plane.run(member("web", 4))
    with pytest.raises(FailedPreconditionError, match="has expired"):
        await start(plane, slow)


async def test_rollback_ends_a_deployment_that_waits_for_a_long_stop(plane):
    for version in (1, 2):
        await plane.run(member("web", version), member("worker", version))
    plane.ignore_stop("worker")
    running = await plane.begin(member("web", 3), member("worker", 3), rollback_on_failure=True)
    waiting = await plane.queue(member("web", 4), member("worker", 4))
    await plane.wait(20)
    await start(plane, await plane.queue(**ROLLBACK, author="bob"))
    await plane.wait(10)
    assert [2] == plane.versions()
    assert "cancelled by a rollback by bob on a" == plane.get(running).cause
    assert (
        "a later rollback by bob on a replaced it" in (await start(plane, waiting)).deployment.cause
    )


@pytest.mark.parametrize("is_new", [False, True])
async def test_rollback_waits_for_the_migration_of_the_deployment_that_it_ends(plane, is_new):
    await plane.run(*([member("web", 1, replicas=2)] if is_new else release(1)))
    plane.slow.add(("migrate", 2))
    first, web = release(2)
    if is_new:
        first.replicated.replicas = 1
    await plane.begin(first, web)
    await plane.wait(10)
    rollback = await plane.queue(**ROLLBACK)
    assert "migrate" == (await start(plane, rollback)).migration
    await plane.report(*plane.running(plane.service("migrate")), State.COMPLETE)
    await plane.wait(10)
    result = await plane.finish((await start(plane, rollback)).deployment)
    assert (Deployment.SUCCEEDED, [1, 1]) == (result.state, plane.versions())
    assert ("web", 2) not in plane.started


async def test_rollback_to_an_unknown_revision_ends_nothing(plane):
    await plane.run(member("web", 1))
    running = await plane.begin(member("web", 2))
    with pytest.raises(InvalidArgumentError, match="no revision 9"):
        await plane.queue(**ROLLBACK, revision=9)
    assert Deployment.SUCCEEDED == (await plane.finish(running)).state


async def test_second_operator_does_not_undo_a_running_rollback(plane):
    for version in (1, 2):
        await plane.run(member("web", version))
    await plane.begin(**ROLLBACK)
    with pytest.raises(FailedPreconditionError, match="rollback of shop by alice on a is still"):
        await plane.queue(**ROLLBACK, author="bob")


async def test_script_rolls_back_only_its_own_deployment(plane):
    await plane.run(member("web", 1))
    await plane.run(member("web", 2), session="one")
    other = await plane.begin(member("web", 3), session="two")
    with pytest.raises(FailedPreconditionError, match="is still running, so nothing was rolled"):
        await plane.begin(**ROLLBACK, session="one")
    await plane.finish(other)
    with pytest.raises(FailedPreconditionError, match="came after this script's own"):
        await plane.begin(**ROLLBACK, session="one")
    await plane.run(**ROLLBACK, session="two")
    assert [2] == plane.versions()


@pytest.mark.parametrize("name", ["migrate", "web"])
async def test_service_is_not_rolled_back_during_a_deployment(plane, name):
    for version in (1, 2):
        await plane.run(*release(version))
    plane.slow.add(("migrate", 3))
    await plane.begin(*release(3))
    assert "is still running" in (await plane.history(name)).rollback.refusal


@pytest.mark.parametrize("is_job", [False, True])
async def test_removal_waits_for_a_migration_and_replaces_the_waiting_deployment(plane, is_job):
    plane.slow.add(("migrate", 1))
    first, web = release(1)
    if not is_job:
        first.replicated.replicas = 1
    await plane.begin(first, web)
    waiting = await plane.queue(*release(2))
    request = StartRemovalRequest(id="r" * 25, stacks=["shop"])
    assert "migrate" == (await plane.deployments.StartRemoval(request, client())).migration
    await plane.report(*plane.running(plane.service("migrate")), State.COMPLETE)
    await plane.finish(await plane.begin_removal())
    assert [] == plane.store.view().services.find()
    assert (await start(plane, waiting)).deployment.cause.startswith(
        "a later removal by alice on a replaced it"
    )
