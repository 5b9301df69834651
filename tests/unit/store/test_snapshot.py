"""A whole store from elsewhere, put into an empty backend."""

from swarmd import api
from swarmd.store import MemoryBackend, Store
from swarmd.store.snapshot import import_snapshot
from tests.fakes.clock import FakeClock
from tests.support import builders, store_helpers


async def filled() -> api.StoreSnapshot:
    async with Store(MemoryBackend(), FakeClock()) as store:
        service = await store.update(lambda tx: tx.services.create(builders.service()))
        await store.update(lambda tx: tx.tasks.create(builders.task(service)))
        return store_helpers.dump_store(store)


async def test_what_is_put_in_is_what_the_store_has() -> None:
    objects, backend = await filled(), MemoryBackend()
    await import_snapshot(backend, objects)
    async with Store(backend, FakeClock()) as store:
        assert objects == store_helpers.dump_store(store)


async def test_versions_go_on_above_all_that_were_given() -> None:
    backend = MemoryBackend()
    await import_snapshot(backend, await filled())
    assert 3 == backend.version
