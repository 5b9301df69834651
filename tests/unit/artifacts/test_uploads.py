"""Access to a manager's uploads, and their deletion."""

import hashlib
import os
from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.protos.artifacts_pb2 import DownloadRequest, UploadRequest
from swarmd.errors import PermissionDeniedError, SwarmError
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support import builders, store_helpers
from workers.manager.artifacts.server import ArtifactsApi
from workers.manager.artifacts.uploads import MIN_AGE_SECONDS, Uploads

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
    return Uploads(tmp_path / "uploads", store, CLOCK)


@pytest.fixture
def server(uploads, store):
    return ArtifactsApi(uploads, store, CLOCK)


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
