"""The Watch service, which streams store changes to clients.

Each request entry selects one kind of object, a set of actions, and filters that must all match.
The stream starts with an empty message, after which no change is missed. Every later message holds
one transaction and the version to resume from. swarmd's clients can request the retained history
first, which ends with another empty message. Secret data and cluster keys are redacted.

Filters behave exactly as in SwarmKit: those that do not apply to a kind are ignored, names are
case-sensitive, and `slot` matches unassigned tasks of any service.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from swarmd import api
from swarmd.api import times
from swarmd.api.protos import watch_pb2_grpc
from swarmd.errors import InvalidArgumentError
from swarmd.rpc.lists import REPLAY_HISTORY
from swarmd.store import Committed, Created, Deleted, Event, Select, Store, Updated
from swarmd.store.events import AnyChange

Predicate = Callable[[Any], bool]
_CREATE: Final = api.WatchActionKind.WATCH_ACTION_CREATE
_UPDATE: Final = api.WatchActionKind.WATCH_ACTION_UPDATE
_REMOVE: Final = api.WatchActionKind.WATCH_ACTION_REMOVE
_ACTIONS: Final[Mapping[type, api.WatchActionKind.ValueType]] = {
    Created: _CREATE,
    Updated: _UPDATE,
    Deleted: _REMOVE,
}
_KINDS: Final[Mapping[str, type]] = {
    "node": api.Node,
    "service": api.Service,
    "task": api.Task,
    "network": api.Network,
    "cluster": api.Cluster,
    "secret": api.Secret,
    "config": api.Config,
    "extension": api.Extension,
    "volume": api.Volume,
}
_FIELDS: Final[Mapping[type, str]] = {
    **{message: name for name, message in _KINDS.items()},
    api.Resource: "resource",
}
_ALWAYS_EXCLUSIVE: Final = frozenset({"desired_state", "role", "membership", "hostname", "index"})


class WatchServicer(watch_pb2_grpc.WatchServicer):
    def __init__(self, store: Store) -> None:
        self._store = store

    async def Watch(
        self, request: api.WatchRequest, context: Any
    ) -> AsyncIterator[api.WatchMessage]:
        selects = _build_selects(request.entries)
        resume_from = request.resume_from.index if request.HasField("resume_from") else None
        replay_history = context is not None and REPLAY_HISTORY in map(
            tuple, context.invocation_metadata() or ()
        )
        if replay_history:
            resume_from = self._store.oldest_resumable_version
        messages = partial(_build_messages, with_old=request.include_old_object)
        async with self._store.watch(*selects, resume_from=resume_from) as watcher:
            yield api.WatchMessage()
            if replay_history:
                for message in messages(
                    await watcher.next() if watcher.has_pending else (), stamp=True
                ):
                    yield message
                yield api.WatchMessage()
            async for events in watcher:
                for message in messages(events):
                    yield message


def _build_messages(
    events: Iterable[Event], *, with_old: bool, stamp: bool = False
) -> Iterator[api.WatchMessage]:
    """Yield one message per transaction. `stamp` puts the time of a removal in `updated_at`."""
    message = api.WatchMessage()
    for event in events:
        if isinstance(event, Committed):
            message.version.index = event.version
            for change in message.events:
                if stamp and change.action == _REMOVE:
                    removed = getattr(change.object, change.object.WhichOneof("Object") or "")
                    removed.meta.updated_at.CopyFrom(times.timestamp(event.time))
            yield message
            message = api.WatchMessage()
        else:
            message.events.append(_convert_event(event, with_old=with_old))


def _build_selects(entries: Iterable[api.WatchRequest.WatchEntry]) -> list[Select[Any]]:
    """Index the entries for tasks by service, because a deployment's client has some for each."""
    selects, by_service = [], dict[str, list[Select[Any]]]()
    for entry in entries:
        service_id = next((item.service_id for item in entry.filters if item.service_id), "")
        if entry.kind == "task" and service_id:
            by_service.setdefault(service_id, []).append(_build_select(entry))
        else:
            selects.append(_build_select(entry))

    def where(event: AnyChange) -> bool:
        return any(
            type(event) in select.actions and (select.where is None or select.where(event))
            for select in by_service.get(event.object.service_id, ())
        )

    return [*selects, Select(api.Task, where=where)] if by_service else selects


def _build_select(entry: api.WatchRequest.WatchEntry) -> Select[Any]:
    if not entry.kind:
        raise InvalidArgumentError("no kind of object specified")
    predicates = _build_predicates(entry)
    actions = {event for event, action in _ACTIONS.items() if entry.action & action}
    if not actions:
        raise InvalidArgumentError("unrecognized action")

    def where(event: AnyChange) -> bool:
        return all(predicate(event.object) for predicate in predicates)

    return Select(_KINDS.get(entry.kind, api.Resource), actions, where)


def _build_predicates(entry: api.WatchRequest.WatchEntry) -> list[Predicate]:
    """Convert an entry's filters to predicates. Two filters on the same field conflict."""
    kind, predicates, used_fields = entry.kind, list[Predicate](), set[str]()
    if kind == "secret":  # as in ListSecrets
        predicates.append(lambda secret: not secret.internal)
    if kind not in _KINDS:  # defined by an extension
        predicates.append(lambda resource: resource.kind == kind)
    for selector in entry.filters:
        by = selector.WhichOneof("By")
        field, build = _FILTERS.get(kind, {}).get(by or "") or _COMMON.get(by or "") or ("", None)
        if build is None:
            continue
        value = getattr(selector, by or "")
        if used_fields & ({"slot", "service_id"} if field == "slot" else {field}):
            raise InvalidArgumentError("conflicting filters specified")
        used_fields |= _exclusive_fields(field, value)
        predicates.append(build(value))
    return predicates


def _exclusive_fields(field: str, value: Any) -> set[str]:
    """Return the fields that a filter occupies. As in SwarmKit, most empty values occupy none."""
    if field == "slot":
        return {name for name in ("slot", "service_id") if getattr(value, name)}
    return {field} if value or field in _ALWAYS_EXCLUSIVE else set()


def _get_name(obj: Any) -> str:
    """Return the annotated name. For a task, this is not the name derived from its slot."""
    return str(_get_annotations(obj).name)


def _get_annotations(obj: Any) -> api.Annotations:
    annotations: api.Annotations = obj.spec.annotations if _has_spec(obj) else obj.annotations
    return annotations


def _has_spec(obj: Any) -> bool:
    return not isinstance(obj, api.Task | api.Resource | api.Extension)


def _match_custom(selector: api.SelectByCustom) -> Predicate:
    return lambda obj: any(
        entry.key == selector.index and entry.val == selector.value
        for entry in _get_annotations(obj).indices
    )


def _match_custom_prefix(selector: api.SelectByCustom) -> Predicate:
    return lambda obj: any(
        entry.key == selector.index and entry.val.startswith(selector.value)
        for entry in _get_annotations(obj).indices
    )


def _match_slot(selector: api.SelectBySlot) -> Predicate:
    return lambda task: not task.node_id and task.slot == selector.slot


def _match_hostname(node: api.Node, matches: Callable[[str], bool]) -> bool:
    return node.HasField("description") and matches(node.description.hostname)


# Maps a selector to the field that it checks and a factory for its predicate.
_Filters = Mapping[str, tuple[str, Callable[[Any], Predicate]]]
_COMMON: Final[_Filters] = {
    "id": ("id", lambda value: lambda obj: obj.id == value),
    "id_prefix": ("id", lambda value: lambda obj: obj.id.startswith(value)),
    "name": ("name", lambda value: lambda obj: _get_name(obj) == value),
    "name_prefix": ("name", lambda value: lambda obj: _get_name(obj).startswith(value)),
    "custom": ("index", _match_custom),
    "custom_prefix": ("index", _match_custom_prefix),
}
_FILTERS: Final[Mapping[str, _Filters]] = {
    "node": {
        "name": ("hostname", lambda value: lambda obj: _match_hostname(obj, value.__eq__)),
        "name_prefix": (
            "hostname",
            lambda value: lambda obj: _match_hostname(obj, lambda name: name.startswith(value)),
        ),
        "role": ("role", lambda value: lambda obj: obj.role == value),
        "membership": ("membership", lambda value: lambda obj: obj.spec.membership == value),
    },
    "task": {
        "service_id": ("service_id", lambda value: lambda obj: obj.service_id == value),
        "node_id": ("node_id", lambda value: lambda obj: obj.node_id == value),
        "slot": ("slot", _match_slot),
        "desired_state": ("desired_state", lambda value: lambda obj: obj.desired_state == value),
    },
}


def _convert_event(event: Event, *, with_old: bool) -> api.WatchMessage.Event:
    assert not isinstance(event, Committed)
    message = api.WatchMessage.Event(action=_ACTIONS[type(event)], object=_redact(event.object))
    if with_old and isinstance(event, Updated):
        message.old_object.CopyFrom(_redact(event.old))
    return message


def _redact(obj: Any) -> api.Object:
    """Return a copy without the fields that the Get calls redact."""
    redacted = api.Object(**{_FIELDS[type(obj)]: obj})
    if redacted.WhichOneof("Object") == "secret":
        redacted.secret.spec.ClearField("data")
    if redacted.WhichOneof("Object") == "cluster":
        _redact_cluster(redacted.cluster)
    return redacted


def _redact_cluster(cluster: api.Cluster) -> None:
    """Remove the CA keys, which can sign any node, and the encryption keys."""
    cluster.ClearField("network_bootstrap_keys")
    cluster.ClearField("unlock_keys")
    cluster.root_ca.ClearField("ca_key")
    if cluster.root_ca.HasField("root_rotation"):
        cluster.root_ca.root_rotation.ClearField("ca_key")
    cluster.spec.ca_config.ClearField("signing_ca_key")
