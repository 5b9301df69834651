"""Import a SwarmKit store snapshot into an empty backend."""

from collections.abc import Iterator
from typing import Any

from swarmd import api
from swarmd.store.backend import Backend, Row
from swarmd.store.tables import KINDS


async def import_snapshot(backend: Backend, objects: api.StoreSnapshot) -> None:
    """Write the objects in one commit and close the backend, which must not be in use.

    Objects keep their versions. The store version continues after the highest one, so no version is
    reused.
    """
    try:
        existing = await backend.load()
        rows = list(_to_rows(objects))
        await backend.commit(max([existing.version, *(row.version for row in rows)]) + 1, rows)
    finally:
        await backend.close()


def _to_rows(objects: api.StoreSnapshot) -> Iterator[Row]:
    for kind in KINDS:
        obj: Any
        for obj in getattr(objects, kind.table):
            yield Row(kind.name, obj.id, obj.meta.version.index, obj.SerializeToString())
