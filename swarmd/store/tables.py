"""In-memory tables and indexes, one table for each kind of object.

`KINDS` declares each kind's indexes as functions that return an object's keys. An index maps each
key to the IDs of the objects that have it. All reads are served from these tables. They change only
in `put` and `remove`, after the backend has committed.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Any, Final, Generic, Protocol, TypeVar

from sortedcontainers import SortedList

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
from swarmd.api.tasks import is_serving
from swarmd.common.concurrency import iter_cooperatively
from swarmd.rules.labels import DATA_NAME, DEPENDS_ON, DOMAIN_CERTIFICATE, DOMAINS
from swarmd.rules.networking import network_addresses

Key = str | int | tuple[str, int]
Keys = tuple[Key, ...]


class StoreObject(Protocol):
    """The interface shared by all stored objects."""

    id: str

    @property
    def meta(self) -> api.Meta: ...
    def SerializeToString(self) -> bytes: ...  # noqa: N802  protobuf's name
    def CopyFrom(self, other: Any, /) -> None: ...  # noqa: N802  protobuf's name


M = TypeVar("M", bound=StoreObject)


@dataclass(frozen=True, slots=True)
class Kind(Generic[M]):
    """A kind of object. `name` is its Watch API name, and `table` its transaction attribute."""

    name: str
    table: str
    message: type[M]
    indexes: Mapping[str, Callable[[M], Keys]]
    unique: str | None = "name"  # the index whose keys must be unique
    stable_fields: Callable[[M], object] | None = None  # fields that updates rarely change
    stable_indexes: AbstractSet[str] = frozenset()  # indexes that depend only on those


def task_name(task: api.Task) -> str:
    """Return the task's explicit name or service.slot.id, using the node ID if it has no slot."""
    name: str = task.annotations.name
    if name:
        return name
    return f"{task.service_annotations.name}.{task.slot or task.node_id}.{task.id}"


def _stable_task_fields(task: api.Task) -> object:
    names = task.annotations.name, task.service_annotations.name
    return task.spec, task.service_id, task.slot or task.node_id, names


def _name_keys(annotations: api.Annotations) -> Keys:
    return (annotations.name.lower(),) if annotations.name else ()


def _runtime_keys(spec: api.TaskSpec) -> Keys:
    runtime = spec.WhichOneof("runtime")
    if runtime is None:
        return ()
    return (spec.generic.kind.lower() if runtime == "generic" else runtime,)


def _network_keys(networks: Sequence[api.NetworkAttachmentConfig]) -> Keys:
    # These functions run on every change, and the lists are usually empty, so test that first.
    return tuple(network.target for network in networks) if networks else ()


def _secret_keys(spec: api.TaskSpec) -> Keys:
    references = spec.container.secrets
    return tuple(reference.secret_id for reference in references) if references else ()


def _config_keys(spec: api.TaskSpec) -> Keys:
    references = spec.container.configs
    return tuple(reference.config_id for reference in references) if references else ()


def _dependency_keys(service: api.Service | Revision) -> Keys:
    text = service.spec.annotations.labels.get(DEPENDS_ON)
    return tuple(item.partition("=")[0].strip() for item in text.split(",")) if text else ()


def _data_keys(service: api.Service) -> Keys:
    spec = service.spec
    name = spec.task.container.labels.get(DATA_NAME) or spec.annotations.labels.get(DATA_NAME)
    return (f"{name.strip()}.1",) if name else ()


def _certificate_keys(service: api.Service) -> Keys:
    name = service.spec.annotations.labels.get(DOMAIN_CERTIFICATE)
    return (name.strip(),) if name else ()


def _volume_keys(task: api.Task) -> Keys:
    attachments = task.volumes
    return tuple(attachment.id for attachment in attachments) if attachments else ()


def _hostname_keys(node: api.Node) -> Keys:
    return (node.description.hostname.lower(),) if node.HasField("description") else ()


def _resource_name_keys(resource: api.Resource) -> Keys:
    name = resource.annotations.name.lower()
    return (f"{resource.kind}\0{name}",) if name else ()


def _page_node_keys(page: JournalPage) -> Keys:
    node_ids = {entry.node_id for entry in page.entries}
    node_ids |= {task.node_id for entry in page.entries for task in entry.tasks}
    return tuple(sorted(node_ids - {""}))


_BY_SPEC: Final[Mapping[str, Callable[[Any], Keys]]] = {
    "name": lambda obj: _name_keys(obj.spec.annotations),
}
_BY_ANNOTATIONS: Final[Mapping[str, Callable[[Any], Keys]]] = {
    "name": lambda obj: _name_keys(obj.annotations),
}
_TASK_INDEXES: Final[Mapping[str, Callable[[api.Task], Keys]]] = {
    "name": lambda task: (task_name(task).lower(),),
    "service": lambda task: (task.service_id,),
    "node": lambda task: (task.node_id,),
    "slot": lambda task: ((task.service_id, task.slot),),
    "desired_state": lambda task: (task.desired_state,),
    "task_state": lambda task: (task.status.state,),
    "serving": lambda task: ("",) if is_serving(task) else (),
    "runtime": lambda task: _runtime_keys(task.spec),
    "network": lambda task: _network_keys(task.spec.networks),
    "secret": lambda task: _secret_keys(task.spec),
    "config": lambda task: _config_keys(task.spec),
    "volume": _volume_keys,
    "address": network_addresses.of_task,
}
_STABLE_TASK_INDEXES: Final = {"name", "service", "slot", "runtime", "network", "secret", "config"}
_VOLUME_INDEXES: Final[Mapping[str, Callable[[api.Volume], Keys]]] = {
    **_BY_SPEC,
    "group": lambda volume: (volume.spec.group,),
    "driver": lambda volume: (volume.spec.driver.name,),
}
_SERVICE_INDEXES: Final[Mapping[str, Callable[[api.Service], Keys]]] = {
    **_BY_SPEC,
    "runtime": lambda service: _runtime_keys(service.spec.task),
    "network": lambda service: _network_keys(service.spec.task.networks or service.spec.networks),
    "secret": lambda service: _secret_keys(service.spec.task),
    "dependency": _dependency_keys,
    "certificate": _certificate_keys,
    "data": _data_keys,
    "domains": lambda service: ("",) if service.spec.annotations.labels.get(DOMAINS) else (),
    "config": lambda service: _config_keys(service.spec.task),
    "address": network_addresses.of_service,
}
_NODE_INDEXES: Final[Mapping[str, Callable[[api.Node], Keys]]] = {
    "name": _hostname_keys,
    "role": lambda node: (node.role,),
    "unreported": lambda node: ("",) if node.unreported_since else (),
    "membership": lambda node: (node.spec.membership,),
    "network": lambda node: tuple(attachment.network.id for attachment in node.attachments),
    "address": network_addresses.of_node,
}
_RESOURCE_INDEXES: Final[Mapping[str, Callable[[api.Resource], Keys]]] = {
    **_BY_ANNOTATIONS,
    "kind": lambda resource: (resource.kind,),
    "kind_and_name": _resource_name_keys,
}
_JOURNAL_INDEXES: Final[Mapping[str, Callable[[JournalPage], Keys]]] = {
    "owner": lambda page: (page.owner_id,),
    "node": _page_node_keys,
}
_REVISION_INDEXES: Final[Mapping[str, Callable[[Revision], Keys]]] = {
    "service": lambda revision: (revision.service_id,),
    "dependency": lambda revision: () if revision.number else _dependency_keys(revision),
}
_DATA_INDEXES: Final[Mapping[str, Callable[[ReplicaData], Keys]]] = {
    "node": lambda record: tuple(copy.node_id for copy in record.copies),
    "data": lambda record: tuple({copy.stamp.id for copy in record.copies} - {""}),
    "moved": lambda record: ("",) if record.move.state or record.superseded else (),
}

KINDS: Final[tuple[Kind[Any], ...]] = (
    Kind("cluster", "clusters", api.Cluster, _BY_SPEC),
    Kind("node", "nodes", api.Node, _NODE_INDEXES, unique=None),
    Kind("service", "services", api.Service, _SERVICE_INDEXES),
    Kind("task", "tasks", api.Task, _TASK_INDEXES, None, _stable_task_fields, _STABLE_TASK_INDEXES),
    Kind("network", "networks", api.Network, _BY_SPEC),
    Kind("secret", "secrets", api.Secret, _BY_SPEC),
    Kind("config", "configs", api.Config, _BY_SPEC),
    Kind("extension", "extensions", api.Extension, _BY_ANNOTATIONS),
    Kind("resource", "resources", api.Resource, _RESOURCE_INDEXES, unique="kind_and_name"),
    Kind("volume", "volumes", api.Volume, _VOLUME_INDEXES),
)
# These kinds are hidden from SwarmKit clients, both in Watch and in snapshots.
SWARMD_KINDS: Final[tuple[Kind[Any], ...]] = (
    Kind("breaker", "breakers", Breaker, {}, unique=None),
    Kind("journal", "journal", JournalPage, _JOURNAL_INDEXES, unique=None),
    Kind("revision", "revisions", Revision, _REVISION_INDEXES, unique=None),
    Kind("stack_history", "stack_histories", StackHistory, {}, unique=None),
    Kind("backup", "backups", LastBackup, {}, unique=None),
    Kind("command", "commands", LastCommand, {}, unique=None),
    Kind("lease", "leases", Lease, {}, unique=None),
    Kind("pause", "pauses", Pause, {}, unique=None),
    Kind("setting", "settings", Setting, {}, unique=None),
    Kind("alert", "alerts", AlertTopic, {}, unique=None),
    Kind("delivery", "deliveries", AlertDelivery, {}, unique=None),
    Kind("success", "successes", JobSuccess, {}, unique=None),
    Kind(
        "pin",
        "pins",
        Pin,
        {"service": lambda pin: (pin.service_id,), "name": lambda pin: (pin.replica.lower(),)},
        unique=None,
    ),
    Kind("deployment", "deployments", Deployment, {}, unique=None),
    Kind("grant", "grants", Grant, {}, unique=None),
    Kind("data", "data", ReplicaData, _DATA_INDEXES, unique=None),
    Kind("proxy", "proxies", ProxySettings, {}, unique=None),
    Kind("domain", "domains", Domain, {}, unique=None),
    Kind("record", "records", ServiceRecord, {}, unique=None),
)
ALL_KINDS: Final = (*KINDS, *SWARMD_KINDS)
KIND_BY_NAME: Final[Mapping[str, Kind[Any]]] = {kind.name: kind for kind in ALL_KINDS}
KIND_BY_TABLE: Final[Mapping[str, Kind[Any]]] = {kind.table: kind for kind in ALL_KINDS}
_KEYS_PER_BATCH: Final = 5_000


class Index:
    """A map from keys to IDs. IDs are returned in insertion order, so runs are reproducible."""

    __slots__ = ("_buckets", "_sorted", "sizes")

    def __init__(self, *, with_prefixes: bool, counted: bool = False) -> None:
        self.sizes: Counter[str] | None = Counter() if counted else None
        """The number of keys in each group. A key's group is the text before its first space."""
        # Most slots and names have a single object, and a dict for each would cost 200 bytes.
        self._buckets: dict[Key, str | dict[str, None]] = {}
        self._sorted = SortedList() if with_prefixes else None

    def add(self, key: Key, object_id: str) -> None:
        bucket = self._buckets.get(key)
        if bucket is None:
            self._buckets[key] = object_id
            if self._sorted is not None:
                self._sorted.add(key)
            if self.sizes is not None:
                self.sizes[_key_group(key)] += 1
        elif isinstance(bucket, dict):
            bucket[object_id] = None
        elif bucket != object_id:
            self._buckets[key] = {bucket: None, object_id: None}

    def discard(self, key: Key, object_id: str) -> None:
        bucket = self._buckets.get(key)
        if isinstance(bucket, dict):
            bucket.pop(object_id, None)
            if bucket:
                return
        elif bucket != object_id:
            return
        del self._buckets[key]
        if self._sorted is not None:
            self._sorted.remove(key)
        if self.sizes is not None:
            group = _key_group(key)
            self.sizes[group] -= 1
            if not self.sizes[group]:
                del self.sizes[group]

    def ids(self, key: Key) -> Collection[str]:
        bucket = self._buckets.get(key, ())
        return (bucket,) if isinstance(bucket, str) else bucket

    def ids_with_prefix(self, prefix: str) -> Iterator[str]:
        assert self._sorted is not None, "this index has no prefixes"
        for key in _with_prefix(self._sorted, prefix):
            yield from self.ids(key)

    async def fill(self, pairs: Iterable[tuple[Key, str]]) -> None:
        """Bulk-load an empty index, sorting the keys only once."""
        ordered, self._sorted = self._sorted, None
        async for key, object_id in iter_cooperatively(pairs, _KEYS_PER_BATCH):
            self.add(key, object_id)
        if ordered is not None:
            self._sorted = SortedList(self._buckets)


class Table(Generic[M]):
    """The committed objects of one kind. They are shared and must not be modified."""

    __slots__ = ("_ids", "_indexes", "kind", "objects")

    def __init__(self, kind: Kind[M]) -> None:
        self.kind = kind
        self.objects: dict[str, M] = {}
        self._ids = SortedList()
        self._indexes = {
            name: Index(with_prefixes=name == "name", counted=name == "address")
            for name in kind.indexes
        }

    def index(self, name: str) -> Index:
        """Return the named index. An unknown name is a programming error and raises ValueError."""
        if name not in self._indexes:
            message = f"{self.kind.table} cannot be found by {name}"
            raise ValueError(message)
        return self._indexes[name]

    def ids_with_prefix(self, prefix: str) -> Iterator[str]:
        return _with_prefix(self._ids, prefix)

    def put(self, new: M) -> None:
        """Insert an object, or replace the one with the same ID."""
        object_id, stable_fields = new.id, self.kind.stable_fields
        old = self.objects.get(object_id)
        self.objects[object_id] = new
        unchanged: AbstractSet[str] = frozenset()
        if old is None:
            self._ids.add(object_id)
        elif stable_fields and stable_fields(new) == stable_fields(old):
            unchanged = self.kind.stable_indexes
        for name, get_keys in self.kind.indexes.items():
            if name in unchanged:
                continue
            before = () if old is None else get_keys(old)
            after = get_keys(new)
            if before != after:
                self._reindex(self._indexes[name], object_id, before, after)

    def remove(self, object_id: str) -> None:
        old = self.objects.pop(object_id)
        self._ids.remove(object_id)
        for name, get_keys in self.kind.indexes.items():
            self._reindex(self._indexes[name], object_id, get_keys(old), ())

    async def fill(self, objects: Iterable[M]) -> None:
        """Bulk-load an empty table. It must not be read until this returns."""
        self.objects = {obj.id: obj for obj in objects}
        self._ids = SortedList(self.objects)
        for name, get_keys in self.kind.indexes.items():
            pairs = ((key, obj.id) for obj in self.objects.values() for key in get_keys(obj))
            await self._indexes[name].fill(pairs)

    @staticmethod
    def _reindex(index: Index, object_id: str, before: Keys, after: Keys) -> None:
        for key in before:
            if key not in after:
                index.discard(key, object_id)
        for key in after:
            if key not in before:
                index.add(key, object_id)


def _key_group(key: Key) -> str:
    return str(key).partition(" ")[0]


def _with_prefix(ordered: "SortedList[Any]", prefix: str) -> Iterator[str]:
    for key in ordered.irange(prefix):
        if not key.startswith(prefix):
            return
        yield key
