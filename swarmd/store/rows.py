"""What a store holds, and the way between rows at rest and objects in tables.

A newer swarmd has kinds of object that this one does not know. Their rows are kept as they came:
they go wherever the store goes, and are there when the newer one is back.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from google.protobuf.message import DecodeError

from swarmd.clock import iter_cooperatively
from swarmd.store.backend import Change, Row, Snapshot, corrupt_store_error
from swarmd.store.events import AnyChange, Created, Deleted, Updated
from swarmd.store.tables import ALL_KINDS, KIND_BY_NAME, Table

_ROWS_A_TURN: Final = 2_000


def is_known(row: Row) -> bool:
    """Whether this swarmd has such objects; if not, a newer one wrote it."""
    return row.kind in KIND_BY_NAME


def decode_row(row: Row, place: str) -> Any:
    """The object that a known row keeps; raises CorruptStateError, naming the place."""
    try:
        one = KIND_BY_NAME[row.kind].message.FromString(row.data)
    except DecodeError as error:
        raise corrupt_store_error(place, f"{row.kind} {row.id} cannot be read") from error
    if one.id != row.id:
        raise corrupt_store_error(place, f"{row.kind} {row.id} does not belong there")
    return one


class Contents:
    """All that a store holds, as of the last committed version."""

    def __init__(self) -> None:
        self.tables: dict[str, Table[Any]] = {kind.name: Table(kind) for kind in ALL_KINDS}
        self._newer: dict[tuple[str, str], Row] = {}

    @property
    def unknown_rows(self) -> Sequence[Row]:
        """The rows of kinds that are not known here."""
        return list(self._newer.values())

    async def fill(self, loaded: Snapshot, place: str) -> None:
        """Load these rows into the empty tables; raises CorruptStateError.

        A large store takes seconds: in between, the loop sends its heartbeats.
        """
        objects: dict[str, list[Any]] = {name: [] for name in self.tables}
        async for row in iter_cooperatively(loaded.rows, _ROWS_A_TURN):
            if row.version > loaded.version:
                raise corrupt_store_error(place, f"{row.kind} {row.id} does not belong there")
            if is_known(row):
                objects[row.kind].append(decode_row(row, place))
            else:
                self._newer[row.kind, row.id] = row
        for name, table in self.tables.items():
            await table.fill(objects[name])

    def apply(self, row: Row, place: str) -> AnyChange | None:
        """Apply one row; returns the event for watchers, or None if nothing changed for them."""
        if not is_known(row):
            self._newer.pop((row.kind, row.id), None)
            if row.data is not None:
                self._newer[row.kind, row.id] = row
            return None
        table = self.tables[row.kind]
        old = table.objects.get(row.id)
        if row.data is not None:
            one = decode_row(row, place)
            table.put(one)
            return Created(one) if old is None else Updated(one, old)
        if old is None:
            return None  # made and deleted in one commit of its leader
        table.remove(row.id)
        return Deleted(old)

    def diff(self, loaded: Snapshot) -> Change:
        """What it takes to have exactly what was loaded."""
        there = {(row.kind, row.id) for row in loaded.rows}
        had = dict(self._versions())
        gone = [Row(*name, loaded.version, None) for name in had if name not in there]
        news = [row for row in loaded.rows if had.get((row.kind, row.id)) != row.version]
        return Change(loaded.version, news + gone)

    def snapshot(self, version: int) -> Snapshot:
        """All of it, as it would be loaded."""
        rows = [
            Row(kind, one.id, one.meta.version.index, one.SerializeToString())
            for kind, table in self.tables.items()
            for one in table.objects.values()
        ]
        return Snapshot(version, [*rows, *self._newer.values()])

    def _versions(self) -> Iterator[tuple[tuple[str, str], int]]:
        for kind, table in self.tables.items():
            for object_id, one in table.objects.items():
                yield (kind, object_id), one.meta.version.index
        for name, row in self._newer.items():
            yield name, row.version
