"""Operations on stores that share an etcd cluster."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from swarmd import api
from swarmd.store import Committed, Select, Store, WriteTx


def create(name: str, payload: bytes = b""):
    def change(tx: WriteTx) -> api.Config:
        spec = api.ConfigSpec(annotations=api.Annotations(name=name), data=payload)
        return tx.configs.create(api.Config(id=f"id-{name}", spec=spec))

    return change


def relabel(name: str, value: str):
    def change(tx: WriteTx) -> api.Config:
        config = tx.configs.copy(f"id-{name}")
        config.spec.annotations.labels["v"] = value
        return tx.configs.update(config)

    return change


async def wait_for(store: Store, version: int) -> None:
    async with asyncio.timeout(60), store.watch(Select(Committed, frozenset())) as watcher:
        while store.version < version:
            await watcher.next()


@contextlib.asynccontextmanager
async def run_follower(store: Store) -> AsyncIterator[None]:
    """Campaign in the background, which follows the leader until the block ends."""

    async def campaign() -> None:
        async with store.lead():
            await asyncio.Event().wait()

    task = asyncio.create_task(campaign())
    yield
    task.cancel()
    await asyncio.wait([task])


async def get_lease_id(store: Store) -> int:
    entry, _ = await store._backend._client.get(b"leader")  # type: ignore[attr-defined]
    assert entry is not None
    return entry.lease


def names(store: Store) -> list[str]:
    return sorted(config.spec.annotations.name for config in store.view().configs.find())
