"""What a disk that is short of space may lose."""

import pytest

from swarmd.api.protos.artifacts_pb2 import DiscardUploadRequest, ListRetainedRequest
from swarmd.errors import FailedPreconditionError
from swarmd.rules.releases import artifacts
from tests.unit.manager.common.history.releases import spec
from workers.manager.features.artifacts.retention import RetentionApi, find_uploads


def digest(version):
    return str(version) * 64


def uploaded(version, source="upload:app", **fields):
    result = spec(version=version, stack="shop", **fields)
    result.annotations.labels["swarmd.artifact"] = f"{source}@sha256:{digest(version)}"
    return result


async def deploy(plane, *specs):
    for new in specs:
        await plane.apply(new)
        await plane.wait(70)


async def discard(plane, version):
    request = DiscardUploadRequest(digest=digest(version))
    return (await RetentionApi(plane.store).DiscardUpload(request, None)).discarded


async def test_downloads_outlast_releases_and_the_latest_two_stay(plane):
    specs = [uploaded(version, "https://example.com/app") for version in (4, 3, 2, 1)]
    await deploy(plane, *specs)
    names = [artifacts.of_service(item).name for item in specs]
    request = ListRetainedRequest(names=[*names, *map(digest, range(5))], list_spare=True)
    response = await RetentionApi(plane.store).ListRetained(request, None)
    assert [*names[:2], digest(4), digest(3)] == response.spare


async def test_last_working_revision_and_its_predecessor_outlast_newer_ones(plane):
    await deploy(plane, *map(uploaded, (1, 2, 3)))
    await deploy(plane, *(uploaded(version, replicas=0) for version in (4, 5, 6)))
    assert [1, 4] == [version for version in range(1, 7) if await discard(plane, version)]


async def test_service_that_the_last_deployment_removed_keeps_its_upload(plane):
    await deploy(plane, uploaded(1), uploaded(2, name="old"))
    await plane.remove("old")
    assert not await discard(plane, 2)


async def test_deleted_upload_is_refused_until_it_is_deployed_again(plane):
    await deploy(plane, *map(uploaded, (1, 2, 1, 3, 4)))
    assert await discard(plane, 1)
    assert {1, 3} == set((await plane.history()).problems)
    assert digest(1) not in {item.digest for item in await find_uploads(plane.store.view())}
    for restore in (plane.restore, plane.restore_stack):
        with pytest.raises(FailedPreconditionError, match="its upload was deleted"):
            await restore(1)
    await deploy(plane, uploaded(1))
    assert not (await plane.history()).problems
