"""Read and write transactions.

A WriteTx is an overlay on the tables. Its changes are invisible to other readers until the store
commits and applies them. One overlay serves a whole commit group: each change sees the earlier
ones, and a change that raises is rolled back.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.alerts_pb2 import AlertDelivery, AlertTopic
from swarmd.api.protos.condition_pb2 import LastBackup
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.exec_pb2 import LastCommand
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.journal_pb2 import JournalPage
from swarmd.api.protos.node_loss_pb2 import Lease, Pause
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.api.protos.proxy_pb2 import Domain, ProxySettings
from swarmd.api.protos.revisions_pb2 import Revision, StackHistory
from swarmd.api.protos.settings_pb2 import Setting
from swarmd.api.protos.states_pb2 import ServiceRecord
from swarmd.api.protos.stats_pb2 import JobSuccess
from swarmd.errors import (
    AlreadyExistsError,
    NameConflictError,
    NotFoundError,
    OutOfSequenceError,
    TooLargeError,
)
from swarmd.rules import defaults
from swarmd.rules.settings import kinds
from swarmd.store import queries
from swarmd.store.backend import Row
from swarmd.store.events import AnyChange, Created, Deleted, Updated
from swarmd.store.queries import Equals, Query
from swarmd.store.quota import UNLIMITED, QuotaUsage
from swarmd.store.tables import KIND_BY_TABLE, Key, Kind, M, Table

MAX_BYTES: Final = 1_572_864  # 1.5 MiB, SwarmKit's transaction limit
T = TypeVar("T")
_ABSENT: Final = object()


class ReadTable(Generic[M]):
    """Read access to one kind of object. The objects are shared and must not be modified."""

    __slots__ = ("_table",)

    def __init__(self, table: Table[M]) -> None:
        self._table = table

    def get(self, object_id: str) -> M | None:
        return self._table.objects.get(object_id)

    def find(self, query: Query | None = None) -> list[M]:
        """Return the matching objects in unspecified order, or all objects without a query."""
        objects = self._table.objects
        if query is None:
            return list(objects.values())
        return [objects[object_id] for object_id in queries.find_ids(self._table, query)]

    def has(self, query: Equals) -> bool:
        """Return whether any object matches."""
        return any(True for _ in queries.find_ids(self._table, query))

    def count(self, first: Equals, second: Equals) -> int:
        """Count the committed objects that match both queries, using only the indexes."""
        id_sets = (self._table.index(query.index).ids(query.key) for query in (first, second))
        smaller, larger = sorted(id_sets, key=len)
        return sum(map(larger.__contains__, smaller))

    def count_addresses(self, network_id: str) -> int:
        """Count the network's addresses that are allocated to committed objects."""
        sizes = self._table.index("address").sizes
        return sizes[network_id] if sizes else 0

    def __len__(self) -> int:
        return len(self._table.objects)


class _WriteLog(Generic[M]):
    """A lazily indexed log of every object that a commit group wrote.

    It includes overwritten and rolled-back objects, so callers must verify each match.
    """

    __slots__ = ("_indexes", "_kind", "objects")

    def __init__(self, kind: Kind[M]) -> None:
        self._kind = kind
        self._indexes: dict[str, tuple[int, dict[Key, dict[str, None]]]] = {}
        self.objects: list[M] = []

    def ids(self, query: Equals) -> Iterable[str]:
        """Return the IDs of objects that matched at any point."""
        indexed, index = self._indexes.get(query.index, (0, {}))
        get_keys = self._kind.indexes[query.index]
        for obj in self.objects[indexed:]:
            for key in get_keys(obj):
                index.setdefault(key, {})[obj.id] = None
        self._indexes[query.index] = len(self.objects), index
        return index.get(query.key, ())


class WriteTable(ReadTable[M]):
    """A table that accepts writes and includes uncommitted changes in reads."""

    __slots__ = ("_changed", "_claimed", "_kind", "_tx", "_write_log")

    def __init__(self, table: Table[M], tx: "WriteTx") -> None:
        super().__init__(table)
        self._kind: Kind[M] = table.kind
        self._tx = tx
        self._changed: dict[str, M | None] = {}  # None: deleted
        self._claimed: dict[Key, str | None] = {}  # owners of unique names; None: released
        self._write_log: _WriteLog[M] = _WriteLog(table.kind)

    def get(self, object_id: str) -> M | None:
        if object_id in self._changed:
            return self._changed[object_id]
        return self._table.objects.get(object_id)

    def find(self, query: Query | None = None) -> list[M]:
        """Return the matching objects in unspecified order, or all objects without a query."""
        changed = self._changed
        committed = super().find(query)
        if not changed:
            return committed
        pending = [obj for obj in changed.values() if obj is not None]
        if query is not None:
            pending = [obj for obj in pending if queries.matches(self._kind, query, obj)]
        return [obj for obj in committed if obj.id not in changed] + pending

    def has(self, query: Equals) -> bool:
        """Return whether any object matches, without scanning all pending changes."""
        changed = self._changed
        if any(object_id not in changed for object_id in queries.find_ids(self._table, query)):
            return True
        pending = (changed.get(object_id) for object_id in self._write_log.ids(query))
        return any(obj is not None and queries.matches(self._kind, query, obj) for obj in pending)

    def __len__(self) -> int:
        objects = self._table.objects
        deltas = (
            (obj is not None) - (object_id in objects) for object_id, obj in self._changed.items()
        )
        return len(objects) + sum(deltas)

    def copy(self, object_id: str) -> M:
        """Return a mutable copy to pass to `update`. Raises NotFoundError."""
        copy = self._kind.message()
        copy.CopyFrom(self._get_or_raise(object_id))
        return copy

    def create(self, new: M) -> M:
        """Add an object that already has an ID. The caller must not modify it afterwards.

        Raises NameConflictError, AlreadyExistsError if the ID is in use, or the error of
        `check_readable` for a new kind.
        """
        assert new.id, "the caller must set the object's ID"
        if self.get(new.id) is not None:
            message = f"{self._kind.name} {new.id} already exists"
            raise AlreadyExistsError(message)
        if self._kind.name in kinds.SINCE:
            self._tx.check_readable(self._kind.name)
        self._claim_name(new, None)
        self._tx.stamp(new.meta, created=True)
        self._put(new.id, new, Created(new))
        return new

    def update(self, new: M, reason: str = "") -> M:
        """Replace an object and pass `reason` to watchers. Do not modify `new` afterwards.

        Raises NotFoundError, NameConflictError, or OutOfSequenceError if the object has changed
        since it was copied.
        """
        old = self._get_or_raise(new.id)
        assert new is not old, "a stored message is never changed in place: copy it first"
        if new.meta.version.index != old.meta.version.index:
            raise OutOfSequenceError
        self._claim_name(new, old)
        self._tx.stamp(new.meta, created=False)
        self._put(new.id, new, Updated(new, old, reason))
        return new

    def delete(self, object_id: str) -> None:
        """Delete an object. Raises NotFoundError."""
        old = self._get_or_raise(object_id)
        self._release_name(old)
        self._put(object_id, None, Deleted(old))

    def _get_or_raise(self, object_id: str) -> M:
        obj = self.get(object_id)
        if obj is None:
            raise NotFoundError(self._kind.name, object_id)
        return obj

    def _put(self, object_id: str, new: M | None, event: AnyChange) -> None:
        if new is not None:
            self._write_log.objects.append(new)
        self._tx.set_with_undo(self._changed, object_id, new)
        self._tx.record_change(self._kind.name, object_id, new, event)

    def _claim_name(self, new: M, old: M | None) -> None:
        if self._kind.unique is None:
            return
        get_keys = self._kind.indexes[self._kind.unique]
        before, after = get_keys(old) if old else (), get_keys(new)
        if before == after:
            return
        for key in after:
            if self._find_name_owner(key) not in (None, new.id):
                raise NameConflictError(self._kind.name, str(key).rpartition("\0")[2])
        for key in before:
            self._tx.set_with_undo(self._claimed, key, None)
        for key in after:
            self._tx.set_with_undo(self._claimed, key, new.id)

    def _release_name(self, old: M) -> None:
        if self._kind.unique is not None:
            for key in self._kind.indexes[self._kind.unique](old):
                self._tx.set_with_undo(self._claimed, key, None)

    def _find_name_owner(self, key: Key) -> str | None:
        if key in self._claimed:
            return self._claimed[key]
        assert self._kind.unique is not None
        return next(iter(self._table.index(self._kind.unique).ids(key)), None)


class ReadTx:
    """The committed state, consistent until the caller's next await."""

    clusters: ReadTable[api.Cluster]
    nodes: ReadTable[api.Node]
    services: ReadTable[api.Service]
    tasks: ReadTable[api.Task]
    networks: ReadTable[api.Network]
    secrets: ReadTable[api.Secret]
    configs: ReadTable[api.Config]
    extensions: ReadTable[api.Extension]
    resources: ReadTable[api.Resource]
    volumes: ReadTable[api.Volume]
    breakers: ReadTable[Breaker]
    journal: ReadTable[JournalPage]
    revisions: ReadTable[Revision]
    stack_histories: ReadTable[StackHistory]
    backups: ReadTable[LastBackup]
    commands: ReadTable[LastCommand]
    grants: ReadTable[Grant]
    data: ReadTable[ReplicaData]
    proxies: ReadTable[ProxySettings]
    domains: ReadTable[Domain]
    leases: ReadTable[Lease]
    pauses: ReadTable[Pause]
    settings: ReadTable[Setting]
    alerts: ReadTable[AlertTopic]
    deliveries: ReadTable[AlertDelivery]
    successes: ReadTable[JobSuccess]
    records: ReadTable[ServiceRecord]
    pins: ReadTable[Pin]
    deployments: ReadTable[Deployment]

    def __init__(self, tables: Mapping[str, Table[Any]]) -> None:
        self._tables = tables

    if not TYPE_CHECKING:  # let mypy reject unknown tables

        def __getattr__(self, name: str) -> ReadTable[Any]:
            """Wrap a table on first use, because most transactions need only a few."""
            if name not in KIND_BY_TABLE:
                raise AttributeError(name)
            setattr(self, name, wrapped := self._wrap_table(self._tables[KIND_BY_TABLE[name].name]))
            return wrapped

    def _wrap_table(self, table: Table[Any]) -> ReadTable[Any]:
        return ReadTable(table)


class WriteTx(ReadTx):
    """The transaction passed to a change. It is valid only until the change returns."""

    clusters: WriteTable[api.Cluster]
    nodes: WriteTable[api.Node]
    services: WriteTable[api.Service]
    tasks: WriteTable[api.Task]
    networks: WriteTable[api.Network]
    secrets: WriteTable[api.Secret]
    configs: WriteTable[api.Config]
    extensions: WriteTable[api.Extension]
    resources: WriteTable[api.Resource]
    volumes: WriteTable[api.Volume]
    breakers: WriteTable[Breaker]
    journal: WriteTable[JournalPage]
    revisions: WriteTable[Revision]
    stack_histories: WriteTable[StackHistory]
    backups: WriteTable[LastBackup]
    commands: WriteTable[LastCommand]
    grants: WriteTable[Grant]
    data: WriteTable[ReplicaData]
    proxies: WriteTable[ProxySettings]
    domains: WriteTable[Domain]
    leases: WriteTable[Lease]
    pauses: WriteTable[Pause]
    settings: WriteTable[Setting]
    alerts: WriteTable[AlertTopic]
    deliveries: WriteTable[AlertDelivery]
    successes: WriteTable[JobSuccess]
    records: WriteTable[ServiceRecord]
    pins: WriteTable[Pin]
    deployments: WriteTable[Deployment]

    def __init__(
        self, tables: Mapping[str, Table[Any]], now: api.Meta, quota_usage: QuotaUsage = UNLIMITED
    ) -> None:
        super().__init__(tables)
        self._now = now  # updated_at is the timestamp for all changes in this overlay
        self._quota_usage = quota_usage
        self.check: Callable[[list[AnyChange], ReadTx], None] | None = None
        """An additional check of each change, which raises to reject it."""
        self._running = False
        self._undo: list[tuple[dict[Any, Any], Any, Any]] = []
        self._touched: dict[tuple[str, str], Any] = {}
        self.version = 0  # of the current transaction
        self.events: list[AnyChange] = []  # of the current transaction
        self.rows: dict[tuple[str, str], Row] = {}  # the final state of each changed object
        self.objects: dict[tuple[str, str], Any] = {}
        self.size = 0
        self.writes = 0

    def _wrap_table(self, table: Table[Any]) -> WriteTable[Any]:
        return WriteTable(table, self)

    def begin(self, version: int) -> None:
        """Start a new transaction with this version."""
        self.version = version
        self.events = []

    def run(self, change: "Callable[[WriteTx], T]") -> T:
        """Run a change. If it raises, roll it back and re-raise."""
        event_count = len(self.events)
        self._undo.clear()
        self._touched.clear()
        self._running = True
        try:
            result = change(self)
            assert not isinstance(result, CoroutineType), "a change must be a plain function"
            if self._quota_usage.level:
                self._quota_usage.check(self.events[event_count:])
            if self.check is not None:
                self.check(self.events[event_count:], self)
            rows, size = self._serialize_changes()
        except BaseException:
            self._roll_back(event_count)
            raise
        finally:
            self._running = False
        self.objects |= self._touched
        self.rows |= rows
        self.size += size
        self.writes += len(rows)
        return result

    @contextmanager
    def trial(self) -> Iterator[None]:
        """Discard the block's writes, and keep the earlier ones of the change."""
        undo, touched, event_count = self._undo, dict(self._touched), len(self.events)
        self._undo = []
        try:
            yield
        finally:
            self._roll_back(event_count)
            self._undo, self._touched = undo, touched

    def stamp(self, meta: api.Meta, *, created: bool) -> None:
        meta.version.index = self.version
        meta.updated_at.CopyFrom(self._now.updated_at)
        if created:
            meta.created_at.CopyFrom(self._now.updated_at)

    def check_readable(self, kind: str) -> None:
        """Raise unless every manager supports this entry of `kinds.SINCE`."""
        kinds.check_readable(kind, self.nodes.find(queries.role(api.NodeRole.MANAGER)))

    def set_with_undo(self, mapping: dict[Any, Any], key: Any, value: Any) -> None:
        """Set a key and record its previous value for rollback."""
        assert self._running, "the transaction was used after its change returned"
        self._undo.append((mapping, key, mapping.get(key, _ABSENT)))
        mapping[key] = value

    def record_change(self, kind: str, object_id: str, new: Any, event: AnyChange) -> None:
        self._touched[kind, object_id] = new
        self.events.append(event)

    def _serialize_changes(self) -> tuple[dict[tuple[str, str], Row], int]:
        rows, size = {}, 0
        for key, obj in self._touched.items():
            data = None if obj is None else obj.SerializeToString()
            rows[key] = Row(*key, self.version, data)
            size += len(data or b"")
        if size > MAX_BYTES:
            message = f"a change of {size} bytes is too large: the limit is {MAX_BYTES}"
            raise TooLargeError(message)
        return rows, size

    def _roll_back(self, event_count: int) -> None:
        for mapping, key, value in reversed(self._undo):
            if value is _ABSENT:
                del mapping[key]
            else:
                mapping[key] = value
        del self.events[event_count:]


def get_cluster(tx: ReadTx) -> api.Cluster | None:
    """Return the cluster object, or None if the first manager has not created it yet."""
    # This runs on every API call. There is only one cluster, so a scan is faster than a query.
    for cluster in tx.clusters.find():
        if cluster.spec.annotations.name == defaults.CLUSTER_NAME:
            return cluster
    return None
