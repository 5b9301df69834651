"""Create, update and dump store objects of any type."""

from collections.abc import Callable
from typing import Any

from swarmd import api
from swarmd.store import Store
from swarmd.store.tables import ALL_KINDS, KINDS


def table(tx: Any, obj: Any) -> Any:
    """Return the transaction's table for the object's type."""
    return getattr(tx, next(kind.table for kind in ALL_KINDS if isinstance(obj, kind.message)))


async def add(store: Store, *objects: Any) -> None:
    """Create the objects in one transaction."""

    def change(tx: Any) -> None:
        for obj in objects:
            table(tx, obj).create(obj)

    await store.update(change)


async def edit(store: Store, obj: Any, modify: Callable[[Any], object]) -> Any:
    """Apply `modify` to the stored version of an object and return the result."""

    def change(tx: Any) -> Any:
        copy = table(tx, obj).copy(obj.id)
        modify(copy)
        return table(tx, obj).update(copy)

    return await store.update(change)


def dump_store(store: Store) -> api.StoreSnapshot:
    """Return a snapshot of all objects for comparison."""
    snapshot = api.StoreSnapshot()
    for kind in KINDS:
        getattr(snapshot, kind.table).extend(getattr(store.view(), kind.table).find())
    return snapshot
