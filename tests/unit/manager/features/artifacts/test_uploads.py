"""Access to a manager's uploads, and their deletion."""

import asyncio
import hashlib
import os
from random import Random
from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.protos.artifacts_pb2 import DownloadRequest, UploadCopy, UploadRequest
from swarmd.errors import AlreadyExistsError, PermissionDeniedError, SwarmError, UnavailableError
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.features.artifacts.peers import Peers
from workers.manager.features.artifacts.server import ArtifactsApi
from workers.manager.features.artifacts.space import UploadSpace
from workers.manager.features.artifacts.uploads import MIN_AGE_SECONDS, Uploads
from workers.manager.reports.condition.warnings import ClusterState, build_warnings

CLOCK = FakeClock()


def digest_of(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def service_using(data: bytes) -> api.Service:
    return builders.service(labels={"swarmd.artifact": f"upload:app@sha256:{digest_of(data)}"})


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), CLOCK) as store:
        yield store


@pytest.fixture
def uploads(tmp_path, store):
    space = UploadSpace(tmp_path / "uploads", store, CLOCK, node_id="self", control=tmp_path / "s")
    return Uploads(space, store, CLOCK)


@pytest.fixture
def server(uploads, store):
    return ArtifactsApi(uploads, Peers(store, "self", pytest.fail), store, CLOCK, Random(0))


async def upload(server: ArtifactsApi, data: bytes, **header) -> None:
    async def requests():
        yield UploadRequest(**{"digest": digest_of(data), "size": len(data)} | header)
        yield UploadRequest(data=data)

    await server.Upload(requests(), None)


async def download(server: ArtifactsApi, task_id: str, node_id: str) -> bytes:
    context = SimpleNamespace(caller=SimpleNamespace(node_id=node_id))
    responses = server.Download(DownloadRequest(task_id=task_id), context)
    return b"".join([response.data async for response in responses])


async def test_only_the_node_of_a_current_task_can_download(server, store):
    await upload(server, b"code")
    service = service_using(b"code")
    current = builders.task(service, node_id="a")
    stopped = builders.task(service, node_id="b", desired_state=api.TaskState.SHUTDOWN)
    await store_helpers.add(store, service, current, stopped)
    assert b"code" == await download(server, current.id, "a")
    for task_id in (current.id, stopped.id, "unknown"):
        with pytest.raises(PermissionDeniedError):
            await download(server, task_id, "b")


@pytest.mark.parametrize(
    ("header", "message"),
    [
        ({"digest": digest_of(b"other")}, "checksum mismatch"),
        ({"digest": "../store"}, "64 lowercase hexadecimal"),
        ({"size": 3 << 30}, "size limit"),
    ],
)
async def test_invalid_upload_leaves_no_file(server, tmp_path, header, message):
    with pytest.raises(SwarmError, match=message):
        await upload(server, b"code", **header)
    assert not any(path.is_file() for path in tmp_path.rglob("*"))


async def test_only_old_unused_uploads_are_deleted(server, uploads, store):
    ages = dict.fromkeys((b"current", b"previous", b"running", b"unused"), MIN_AGE_SECONDS + 1)
    for data, age in (ages | {b"new": 0}).items():
        await upload(server, data)
        os.utime(uploads.path(digest_of(data)), (0, CLOCK.now() - age))
    service = service_using(b"current")
    service.previous_spec.CopyFrom(service_using(b"previous").spec)
    await store_helpers.add(store, service, builders.task(service_using(b"running")))
    await uploads.collect()
    kept = set(map(digest_of, (b"current", b"previous", b"running", b"new")))
    assert kept == {path.name for path in uploads.directory.iterdir()}


async def test_damaged_upload_is_deleted_when_it_is_read(server, uploads):
    await upload(server, b"code")
    uploads.path(digest_of(b"code")).write_bytes(b"cade")
    with pytest.raises(UnavailableError, match="was damaged"):
        _ = [chunk async for chunk in uploads.read(digest_of(b"code"))]
    assert not uploads.list_stored()


async def test_arriving_copy_is_reported_and_not_accepted_twice(server, uploads):
    digest, started, may_finish = digest_of(b"code"), asyncio.Event(), asyncio.Event()

    async def slow_requests():
        yield UploadRequest(digest=digest, size=4, is_copy=True)
        started.set()
        await may_finish.wait()
        yield UploadRequest(data=b"code")

    first = asyncio.create_task(server.Upload(slow_requests(), None))
    await started.wait()
    assert [UploadCopy(state=UploadCopy.COPYING)] == uploads.describe([digest])
    with pytest.raises(AlreadyExistsError):
        await upload(server, b"code", is_copy=True)
    with pytest.raises(UnavailableError, match="still being copied"):
        await anext(uploads.read(digest))
    may_finish.set()
    await first
    assert [UploadCopy(state=UploadCopy.STORED, size=4)] == uploads.describe([digest])


async def test_warning_about_an_unreachable_manager_waits_a_minute(uploads, store):
    def refuse():
        raise UnavailableError("down")

    def warnings():
        state = ClusterState(clock.now(), None, None, uploads_at_risk=server.survey.at_risk)
        return [warning.sentence for warning in build_warnings(state, clock.now())]

    clock = FakeClock()
    server = ArtifactsApi(uploads, Peers(store, "self", refuse), store, clock, Random(0))
    status = api.ManagerStatus(addr="127.0.0.1:1")
    other = builders.node("other", role=api.NodeRole.MANAGER, manager_status=status)
    await store_helpers.add(store, other, service_using(b"code"))
    await upload(server, b"code")
    await server.survey.refresh()
    assert [] == warnings()
    clock.advance(seconds=60)
    await server.survey.refresh()
    (warning,) = warnings()
    assert warning.endswith("is on 1 of 2 managers (other: unreachable)")
