"""The in-memory contents of a store, and conversion between rows and objects.

A newer swarmd may write kinds of object that this version does not support. Their rows are
preserved unchanged, also in copies of the store, so they survive a downgrade and a later upgrade.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from google.protobuf.message import DecodeError

from swarmd.common.concurrency import iter_cooperatively
from swarmd.store.backend import Change, Row, Snapshot, corrupt_store_error
from swarmd.store.events import AnyChange, Created, Deleted, Updated
from swarmd.store.tables import ALL_KINDS, KIND_BY_NAME, Table

_ROWS_PER_BATCH: Final = 2_000


def is_known(row: Row) -> bool:
    """Return whether this version supports the row's kind."""
    return row.kind in KIND_BY_NAME


def decode_row(row: Row, location: str) -> Any:
    """Decode a row of a known kind, or raise CorruptStateError naming `location`."""
    try:
        obj = KIND_BY_NAME[row.kind].message.FromString(row.data)
    except DecodeError as error:
        raise corrupt_store_error(location, f"{row.kind} {row.id} cannot be read") from error
    if obj.id != row.id:
        raise corrupt_store_error(location, f"{row.kind} {row.id} has an invalid ID")
    return obj


class Contents:
    """All objects in a store as of the last committed version."""

    def __init__(self) -> None:
        self.tables: dict[str, Table[Any]] = {kind.name: Table(kind) for kind in ALL_KINDS}
        self._unknown: dict[tuple[str, str], Row] = {}

    @property
    def unknown_rows(self) -> Sequence[Row]:
        """The rows of kinds that this version does not support."""
        return list(self._unknown.values())

    async def fill(self, snapshot: Snapshot, location: str) -> None:
        """Load a snapshot into the empty tables. Raises CorruptStateError.

        A large store takes seconds to load, so this yields to the event loop to allow heartbeats.
        """
        objects: dict[str, list[Any]] = {name: [] for name in self.tables}
        async for row in iter_cooperatively(snapshot.rows, _ROWS_PER_BATCH):
            if row.version > snapshot.version:
                raise corrupt_store_error(location, f"{row.kind} {row.id} has an invalid version")
            if is_known(row):
                objects[row.kind].append(decode_row(row, location))
            else:
                self._unknown[row.kind, row.id] = row
        for name, table in self.tables.items():
            await table.fill(objects[name])

    def apply(self, row: Row, location: str) -> AnyChange | None:
        """Apply one row and return its watch event, or None if no visible object changed."""
        if not is_known(row):
            self._unknown.pop((row.kind, row.id), None)
            if row.data is not None:
                self._unknown[row.kind, row.id] = row
            return None
        table = self.tables[row.kind]
        old = table.objects.get(row.id)
        if row.data is not None:
            obj = decode_row(row, location)
            table.put(obj)
            return Created(obj) if old is None else Updated(obj, old)
        if old is None:
            return None  # the leader created and deleted it in the same commit
        table.remove(row.id)
        return Deleted(old)

    def current_row(self, row: Row) -> Row:
        """Return the committed state of a row's object, which is a deletion if there is none."""
        obj = self.tables[row.kind].objects.get(row.id)
        if obj is None:
            return row._replace(data=None)
        return Row(row.kind, row.id, obj.meta.version.index, obj.SerializeToString())

    def diff(self, snapshot: Snapshot) -> Change:
        """Return the change that makes the contents equal to the snapshot."""
        present = {(row.kind, row.id) for row in snapshot.rows}
        versions = dict(self._versions())
        deleted = [Row(*key, snapshot.version, None) for key in versions if key not in present]
        changed = [row for row in snapshot.rows if versions.get((row.kind, row.id)) != row.version]
        return Change(snapshot.version, changed + deleted)

    def snapshot(self, version: int) -> Snapshot:
        """Serialize all objects, including those of unknown kinds."""
        rows = [
            Row(kind, obj.id, obj.meta.version.index, obj.SerializeToString())
            for kind, table in self.tables.items()
            for obj in table.objects.values()
        ]
        return Snapshot(version, [*rows, *self._unknown.values()])

    def _versions(self) -> Iterator[tuple[tuple[str, str], int]]:
        for kind, table in self.tables.items():
            for object_id, obj in table.objects.items():
                yield (kind, object_id), obj.meta.version.index
        for key, row in self._unknown.items():
            yield key, row.version
