"""Failed attempts and rollbacks evict no release that worked."""

import pytest

from swarmd.api.protos.artifacts_pb2 import ListRetainedRequest
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules.releases import artifacts
from tests.unit.manager.common.history.releases import spec
from tests.unit.manager.deployments.stacks import member
from workers.manager.common import cluster_settings
from workers.manager.common.history import recording
from workers.manager.features.artifacts import retention

LIMIT = 3
WORKING = range(1, LIMIT + 1)


@pytest.fixture(autouse=True)
async def _short_history(plane):
    values = {"revision_history_limit": str(LIMIT)}
    await plane.store.update(lambda tx: cluster_settings.write(tx, values))


def digest(version):
    return f"{version:064}"


def uploaded(name, version, **fields):
    return member(
        name, version, {"swarmd.artifact": f"upload:app@sha256:{digest(version)}"}, **fields
    )


async def deploy(plane, version, *, fails=False):
    if fails:
        plane.broken.add(("worker", version))
    specs = (uploaded(name, version) for name in ("web", "worker"))
    deployment = await plane.run(*specs, rollback_on_failure=True)
    assert deployment.state == (Deployment.ROLLED_BACK if fails else Deployment.SUCCEEDED)


async def stack_numbers(plane):
    return [item.number for item in await plane.stack_history()]


async def service_numbers(plane, name="web"):
    return [item.number for item in (await plane.history(name)).revisions]


async def test_failed_deployments_and_their_rollbacks_evict_nothing(plane):
    for version in WORKING:
        await deploy(plane, version)
    for version in range(10, 20):
        await deploy(plane, version, fails=True)
    assert await stack_numbers(plane) == [1, 2, 3, 21, 22, 23]
    assert await service_numbers(plane, "worker") == [1, 2, 3, 21, 22, 23]
    assert await service_numbers(plane, "web") == [1, 2, 3, 21, 22, 23]
    uploads = await retention.find_uploads(plane.store.view())
    assert {item.digest for item in uploads} == {*map(digest, (*WORKING, 19))}
    await plane.run(action=Deployment.ROLLBACK, revision=1)
    assert (plane.versions(), plane.versions("worker")) == ([1], [1])
    assert await plane.restore(2)


async def test_only_a_new_working_release_evicts_one(plane):
    for version in WORKING:
        await deploy(plane, version)
    for number in (2, 3, 2, 3):
        await plane.run(action=Deployment.ROLLBACK, revision=number)
    assert await stack_numbers(plane) == await service_numbers(plane) == [1, 2, 3, 5, 6, 7]
    await deploy(plane, 4)
    assert await stack_numbers(plane) == [2, 3, 6, 7, 8]


async def test_rollback_stands_in_for_its_evicted_target(plane):
    for version in WORKING:
        await deploy(plane, version)
    await plane.run(action=Deployment.ROLLBACK, revision=1)
    await deploy(plane, 4)
    for version in range(10, 13):
        await deploy(plane, version, fails=True)
    kept = {item.digest for item in await retention.find_uploads(plane.store.view())}
    assert {*map(digest, (1, 3, 4))} <= kept


@pytest.mark.parametrize("stack", ["", "shop"])
async def test_failed_updates_of_a_service_evict_nothing(plane, stack):
    plane.broken.update(("web", version) for version in range(10, 15))
    for version in (*WORKING, *range(10, 15)):
        await plane.apply(spec(version=version, stack=stack, update={"failure_action": "ROLLBACK"}))
        await plane.wait(70)
    assert await service_numbers(plane) == [1, 2, 3, 11, 12, 13]
    if stack:
        assert await stack_numbers(plane) == [1, 2, 3, 11, 12, 13]


async def test_release_before_the_last_is_essential_after_failures(plane):
    await plane.run(uploaded("old", 1))
    await plane.run(uploaded("web", 2), uploaded("worker", 2), prune=True)
    for version in (10, 11):
        await deploy(plane, version, fails=True)
    assert digest(1) in await retention.essential_digests(plane.store.view())


async def test_history_that_is_too_large_loses_failures_first(plane, monkeypatch):
    await plane.store.update(
        lambda tx: cluster_settings.write(tx, {"revision_history_limit": "20"})
    )
    for version in WORKING:
        await deploy(plane, version)
    size = plane.store.view().stack_histories.find()[0].ByteSize()
    monkeypatch.setattr(recording, "_MAX_STACK_BYTES", int(2.5 * size))
    for version in range(10, 15):
        await deploy(plane, version, fails=True)
    numbers = await stack_numbers(plane)
    assert numbers[:LIMIT] == [*WORKING]
    assert len(numbers) < 13


async def test_replica_count_survives_the_revision_that_changed_it(plane):
    for replicas in (1, 2, 3):
        await plane.run(member("web", 1, replicas=replicas))
        if replicas == 1:
            await plane.run(member("web", 1, replicas=5))
            await plane.run(action=Deployment.ROLLBACK, revision=1)
    await plane.run(action=Deployment.ROLLBACK, revision=1)
    assert plane.versions() == [1]


async def test_full_disk_loses_failed_releases_first(plane):
    await plane.store.update(
        lambda tx: cluster_settings.write(tx, {"revision_history_limit": "20"})
    )
    for version in WORKING:
        await deploy(plane, version)
    for version in (10, 11):
        await deploy(plane, version, fails=True)
    await deploy(plane, 4)
    versions = {artifacts.of_service(uploaded("web", key)).name: key for key in (1, 2, 10, 11)}
    request = ListRetainedRequest(names=versions, list_spare=True)
    response = await retention.RetentionApi(plane.store).ListRetained(request, None)
    assert [versions[name] for name in response.spare] == [10, 11, 1, 2]
    working = await retention.working_digests(plane.store.view())
    assert working == {*map(digest, (1, 2, 3, 4))}
