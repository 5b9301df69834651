"""Tests for importing a snapshot into an empty backend."""

from swarmd import api
from swarmd.store import MemoryBackend, Store
from swarmd.store.snapshot import import_snapshot
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers


async def make_snapshot() -> api.StoreSnapshot:
    async with Store(MemoryBackend(), FakeClock()) as store:
        service = await store.update(lambda tx: tx.services.create(builders.service()))
        await store.update(lambda tx: tx.tasks.create(builders.task(service)))
        return store_helpers.dump_store(store)


async def test_store_contains_imported_objects() -> None:
    objects, backend = await make_snapshot(), MemoryBackend()
    await import_snapshot(backend, objects)
    async with Store(backend, FakeClock()) as store:
        assert objects == store_helpers.dump_store(store)


async def test_store_version_exceeds_imported_versions() -> None:
    backend = MemoryBackend()
    await import_snapshot(backend, await make_snapshot())
    assert 3 == backend.version
