"""The leader tells nodes which cached artifacts are still needed."""

import pytest

from swarmd import api
from swarmd.api.images import identifier
from swarmd.api.protos.artifacts_pb2 import ListRetainedRequest
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.errors import NotLeaderError
from swarmd.rules.releases import artifacts
from swarmd.rules.settings import options
from swarmd.store import MemoryBackend, Store
from swarmd.store.backend import AlwaysHeld
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.common import cluster_settings
from workers.manager.features.artifacts.retention import RetentionApi


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as store:
        yield store


def service_with(letter):
    service = builders.service()
    source = f"upload:app@sha256:{letter * 64}"
    options.set_option(service.spec, options.OPTIONS["artifact"], source)
    return service


def names_of(*letters):
    releases = [artifacts.of_service(service_with(letter).spec) for letter in letters]
    return [name for release in releases for name in (release.source.digest, release.name)]


async def retained(store, names):
    request = ListRetainedRequest(names=names)
    return (await RetentionApi(store).ListRetained(request, None)).names


async def test_artifacts_of_current_previous_and_retained_specs_are_kept(store):
    web = service_with("a")
    web.previous_spec.CopyFrom(service_with("b").spec)
    revision = Revision(id="old", service_id=web.id, number=1, spec=service_with("c").spec)
    await store_helpers.add(store, web, revision, builders.service())
    assert names_of("a", "b", "c") == await retained(store, names_of("a", "b", "c", "d"))


async def test_response_lists_only_the_requested_names(store):
    await store_helpers.add(store, service_with("a"), service_with("b"))
    assert names_of("b") == await retained(store, names_of("b"))


async def test_manager_without_the_lease_does_not_respond_from_a_stale_store(store, monkeypatch):
    monkeypatch.setattr(AlwaysHeld, "held", False)
    with pytest.raises(NotLeaderError):
        await retained(store, names_of("a"))


async def test_images_are_unused_without_a_spec_or_task_unless_cleanup_is_disabled(store):
    def service(image):
        return builders.service(task_spec=api.TaskSpec(container={"image": image}))

    digest, image_id = f"sha256:{'a' * 64}", f"sha256:{'b' * 64}"
    web = service("docker.io/library/app")
    web.previous_spec.CopyFrom(service(f"app:1@{digest}").spec)
    revision = Revision(id="old", service_id=web.id, number=1, spec=service(image_id).spec)
    await store_helpers.add(store, web, revision, builders.task(service=service("app:2")))
    names = ["app:latest", f"app@{digest}", image_id, "app:2", "app:3"]
    request, server = ListRetainedRequest(images=map(identifier, names)), RetentionApi(store)
    assert [identifier("app:3")] == (await server.ListRetained(request, None)).unused_images
    await store.update(lambda tx: cluster_settings.write(tx, {"image_cleanup": "disabled"}))
    assert not (await server.ListRetained(request, None)).unused_images
