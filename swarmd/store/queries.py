"""Query builders, imported as `by`: tx.tasks.find(by.service(service_id)).

    by.all_of(by.service(service_id), by.desired_state(api.TaskState.RUNNING))
    by.any_of(by.name_prefix("web"), by.id_prefix("4k"))

A query is plain data. `find_ids` runs it against a table, and `matches` tests a single object.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from swarmd.rules.networking import network_addresses
from swarmd.store.tables import Key, Kind, M, StoreObject, Table


@dataclass(frozen=True, slots=True)
class Equals:
    """A query for objects that have this key in the index."""

    index: str
    key: Key


@dataclass(frozen=True, slots=True)
class HasPrefix:
    """A query for objects with a key that starts with the prefix. The `id` index holds IDs."""

    index: str
    prefix: str


@dataclass(frozen=True, slots=True)
class AnyOf:
    queries: "tuple[Query, ...]"


@dataclass(frozen=True, slots=True)
class AllOf:
    queries: "tuple[Query, ...]"


Query = Equals | HasPrefix | AnyOf | AllOf


def name(value: str) -> Query:
    """Match a name, ignoring case. A node's name is its hostname."""
    return Equals("name", value.lower())


def name_prefix(value: str) -> Query:
    """Match a name prefix, ignoring case."""
    return HasPrefix("name", value.lower())


def id_prefix(value: str) -> Query:
    return HasPrefix("id", value)


def service(service_id: str) -> Equals:
    return Equals("service", service_id)


def node(node_id: str) -> Query:
    return Equals("node", node_id)


def slot(service_id: str, number: int) -> Query:
    return Equals("slot", (service_id, number))


def desired_state(state: int) -> Equals:
    return Equals("desired_state", state)


def task_state(state: int) -> Equals:
    return Equals("task_state", state)


def serving() -> Equals:
    """Select the tasks that count as running, provided that their node is not down."""
    return Equals("serving", "")


def role(value: int) -> Query:
    return Equals("role", value)


def membership(value: int) -> Query:
    return Equals("membership", value)


def runtime(value: str) -> Query:
    """Match "container", "attachment", or the lowercase kind of a generic runtime."""
    return Equals("runtime", value)


def kind(value: str) -> Query:
    """Match the resources of an extension."""
    return Equals("kind", value)


def dependency(service_name: str) -> Query:
    """Match the services that depend on the named one."""
    return Equals("dependency", service_name)


def has_domains() -> Query:
    """Match the services that have domains."""
    return Equals("domains", "")


def certificate(base_name: str) -> Query:
    """Match the services whose domains use the latest version of this secret."""
    return Equals("certificate", base_name)


def referenced_secret(secret_id: str) -> Query:
    return Equals("secret", secret_id)


def referenced_config(config_id: str) -> Query:
    return Equals("config", config_id)


def referenced_network(network_id: str) -> Equals:
    """Match services and tasks that reference the network, and nodes attached to it."""
    return Equals("network", network_id)


def data(key: str) -> Query:
    """Match the services that name a data directory, or the data records with a stamp ID."""
    return Equals("data", key)


def unreported() -> Query:
    """Match the nodes that have not reported their data since a restore."""
    return Equals("unreported", "")


def moved() -> Query:
    """Match the data records that have a move or a superseded copy."""
    return Equals("moved", "")


def owner(object_id: str) -> Query:
    """Match the journal pages of a service or node."""
    return Equals("owner", object_id)


def attached_volume(volume_id: str) -> Query:
    """Match tasks that have the volume attached."""
    return Equals("volume", volume_id)


def address(network_id: str, value: str) -> Equals:
    """Match services, tasks or nodes that were allocated this address."""
    return Equals("address", network_addresses.key(network_id, value))


def referenced_vip(network_id: str, value: str) -> Equals:
    """Match tasks whose endpoint lists this virtual IP, regardless of its current owner."""
    return Equals("address", network_addresses.reference_key(network_id, value))


def group(value: str) -> Query:
    """Match the volumes in a group."""
    return Equals("group", value)


def driver(value: str) -> Query:
    """Match volumes that use a driver."""
    return Equals("driver", value)


def any_of(*queries: Query) -> Query:
    """Match at least one of the queries. With no queries, match nothing."""
    return AnyOf(queries)


def all_of(*queries: Query) -> Query:
    """Match all of the queries. With no queries, match everything."""
    return AllOf(queries)


def find_ids(table: Table[M], query: Query) -> Iterable[str]:
    """Return the matching IDs without duplicates."""
    match query:
        case Equals(index, key):
            return table.index(index).ids(key)
        case HasPrefix("id", prefix):
            return table.ids_with_prefix(prefix)
        case HasPrefix(index, prefix):
            return table.index(index).ids_with_prefix(prefix)
        case AnyOf(queries):
            return dict.fromkeys(
                object_id for part in queries for object_id in find_ids(table, part)
            )
        case AllOf(queries):
            return _intersect(table, queries)


def _intersect(table: Table[M], queries: tuple[Query, ...]) -> Iterable[str]:
    if not queries:
        return table.objects
    # Start with an exact query: a prefix can match many IDs, and testing one object is cheap.
    first, *rest = sorted(queries, key=lambda query: not isinstance(query, Equals))
    objects, object_kind = table.objects, table.kind
    return [
        object_id
        for object_id in find_ids(table, first)
        if all(matches(object_kind, query, objects[object_id]) for query in rest)
    ]


def matches(object_kind: Kind[M], query: Query, obj: M) -> bool:
    """Return whether an object matches the query."""
    match query:
        case Equals(index, key):
            return key in _index_keys(object_kind, index, obj)
        case HasPrefix(index, prefix):
            return any(str(key).startswith(prefix) for key in _index_keys(object_kind, index, obj))
        case AnyOf(queries):
            return any(matches(object_kind, part, obj) for part in queries)
        case AllOf(queries):
            return all(matches(object_kind, part, obj) for part in queries)


def _index_keys(object_kind: Kind[M], index: str, obj: StoreObject) -> tuple[Key, ...]:
    return (obj.id,) if index == "id" else object_kind.indexes[index](obj)  # type: ignore[arg-type]
