"""GET /events: a stream of cluster, Docker Engine and host process events, as JSON lines.

The managers keep recent changes, so `since` works even if this process has just started.
"""

import contextlib
import json
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api.enums import ANY_ACTION
from swarmd.common import logs
from swarmd.common.concurrency import OwnedTasks, cancel_and_wait, time_limit, wait_any
from swarmd.errors import UnavailableError
from swarmd.features.docker_json.enums import (
    AVAILABILITIES,
    NODE_STATES,
    REACHABILITIES,
    ROLES,
    UPDATE_STATES,
)
from swarmd.features.docker_json.tables import JsonObject
from swarmd.ipc.messages import WORKER
from swarmd.rpc.lists import REPLAY_HISTORY
from workers.web.cluster import Cluster
from workers.web.engine_api import host_events, queries
from workers.web.engine_api.engine import EngineClient
from workers.web.engine_api.overlays import Overlays
from workers.web.engine_api.timestamps import NANO, parse_nanoseconds
from workers.web.http.messages import HttpError, Response
from workers.web.http.routes import Call, Route

log = logs.get_logger(__name__)
_KINDS: Final = ("service", "node", "network", "secret", "config")
_FILTERS: Final = (
    *("type", "event", "scope", "label", "container", "daemon", "image", "plugin", "volume"),
    *_KINDS,
)
_ACTIONS: Final = {
    api.WatchActionKind.WATCH_ACTION_CREATE: "create",
    api.WatchActionKind.WATCH_ACTION_UPDATE: "update",
    api.WatchActionKind.WATCH_ACTION_REMOVE: "remove",
}

_UPDATE_ATTRIBUTES: Final[Mapping[str, Mapping[str, Callable[[Any], str]]]] = {
    "service": {
        "image": lambda service: service.spec.task.container.image,
        "replicas": lambda service: (
            str(service.spec.replicated.replicas) if service.spec.HasField("replicated") else ""
        ),
        "updatestate": lambda service: (
            UPDATE_STATES.name(service.update_status.state)
            if service.HasField("update_status")
            else ""
        ),
    },
    "node": {
        "availability": lambda node: AVAILABILITIES.name(node.spec.availability),
        "role": lambda node: ROLES.name(node.spec.desired_role),
        "state": lambda node: NODE_STATES.name(node.status.state),
        "leader": lambda node: str(node.manager_status.leader).lower() if _is_manager(node) else "",
        "reachability": lambda node: (
            REACHABILITIES.name(node.manager_status.reachability) if _is_manager(node) else ""
        ),
    },
}
"""The attributes whose old and new values are included in an update event."""


def _is_manager(node: api.Node) -> bool:
    return node.HasField("manager_status")


async def events(call: Call) -> Response:
    query = call.request.query
    filters = queries.parse_filters(query, _FILTERS)
    queries.check_choices(filters, "scope", ("local", "swarm"))
    since, until = (parse_nanoseconds(query.get(name, ""), name) for name in ("since", "until"))
    if since and until and since > until:
        raise HttpError(400, f"`since` time ({since}) cannot be after `until` time ({until})")
    now = time.time_ns()
    is_past = 0 < until <= now
    sources = []
    includes_local = _includes_local(filters) and not call.host.is_limited
    if call.host.report().get("role") != WORKER or not includes_local:
        cluster = await call.cluster()
        sources.append(_cluster_events(cluster, filters, since if since or until else None, until))
    if includes_local:
        start = since if since or until else now
        sources.append(host_events.follow(call.host, filters, start, until))
        if engine := call.host.engine:
            try:
                await engine.fetch("GET", "/version")
            except UnavailableError as error:
                if not call.host.is_manager():
                    raise
                call.warnings.append(f"local events are omitted: {error}")
            else:
                sources.append(_engine_events(call, engine, filters, start, until))
    headers = {"Content-Type": "application/json"}
    if is_past:
        past = [event for source in sources async for event in source]
        past.sort(key=lambda event: event["timeNano"])
        return Response(headers=headers, body=_replay(past))
    return Response(headers=headers, body=_merge(sources, until))


def _includes_local(filters: queries.Filters) -> bool:
    types = set(filters.get("type", ["container"])) - {"service", "node", "secret", "config"}
    return bool(types) and "local" in filters.get("scope", ["local"])


def _encode_event(event: JsonObject) -> bytes:
    return json.dumps(event, ensure_ascii=False, separators=(",", ":")).encode() + b"\n"


async def _replay(past: Sequence[JsonObject]) -> AsyncIterator[bytes]:
    """Send one event per chunk, as the Docker SDK expects."""
    for event in past:
        yield _encode_event(event)


async def _merge(
    sources: Sequence[AsyncGenerator[JsonObject, None]], until: int
) -> AsyncIterator[bytes]:
    """Interleave the sources. If one ends early, end the stream so that the client reconnects."""
    owned = OwnedTasks()
    pending = {owned.start(anext(source, None)): source for source in sources}
    try:
        while pending:
            for task in await wait_any(pending):
                source = pending.pop(task)
                if event := task.result():
                    yield _encode_event(event)
                    pending[owned.start(anext(source, None))] = source
                elif not 0 < until <= time.time_ns() + NANO:
                    return
    except (aio.AioRpcError, UnavailableError) as error:
        log.info("event stream interrupted", extra=logs.fields(reason=error))
        raise ConnectionAbortedError from error
    finally:
        await cancel_and_wait(*pending)
        for source in sources:
            await source.aclose()


async def _engine_events(
    call: Call, engine: EngineClient, filters: queries.Filters, since: int, until: int
) -> AsyncGenerator[JsonObject, None]:
    """Yield the engine's events. The `network` filter applies after networks are translated."""
    forwarded = {**filters, "scope": ["local"]}
    prefixes = tuple(forwarded.pop("network", [""]))
    query = {"filters": json.dumps(forwarded)}
    for name, value in (("since", since), ("until", until)):
        if value:
            query[name] = f"{value // NANO}.{value % NANO:09d}"
    overlays = await Overlays.load(call.host)
    if call.host.is_manager():  # past events may refer to networks that this node has left
        overlays.add(await (await call.cluster()).list("network"))
    async with contextlib.aclosing(engine.events(query, f"1.{call.minor}")) as stream:
        async for event in stream:
            actor = event["Actor"]
            attributes = actor.get("Attributes") or {}
            if event["Type"] == "network":
                if attributes.get("name") not in overlays.by_bridge:
                    overlays.by_bridge |= (await Overlays.load(call.host)).by_bridge
                overlays.translate_event(event)
            if actor["ID"].startswith(prefixes) or attributes.get("name", "").startswith(prefixes):
                yield event


async def _cluster_events(
    cluster: Cluster, filters: queries.Filters, since: int | None, until: int
) -> AsyncGenerator[JsonObject, None]:
    """Yield matching events, starting with the manager's history unless `since` is None.

    The watch opens with an empty message. A second one marks the end of the history.
    """
    entries = [api.WatchRequest.WatchEntry(kind=kind, action=ANY_ACTION) for kind in _KINDS]
    request = api.WatchRequest(entries=entries, include_old_object=True)
    watch = cluster.watch.Watch(request, metadata=() if since is None else (REPLAY_HISTORY,))
    messages, markers = aiter(watch), 1 if since is None else 2
    try:
        while markers or not 0 < until <= time.time_ns():
            try:
                async with time_limit(
                    until / NANO - time.time() if until and not markers else None
                ):
                    message = await anext(messages)
            except (TimeoutError, StopAsyncIteration):
                return
            if markers and not message.events:
                markers -= 1
            for event in _convert(message, filters, live=not markers):
                if (since or 0) <= event["timeNano"] <= (until or event["timeNano"]):
                    yield event
    finally:
        watch.cancel()


def _convert(
    message: api.WatchMessage, filters: queries.Filters, *, live: bool
) -> Iterator[JsonObject]:
    for change in message.events:
        kind = change.object.WhichOneof("Object") or ""
        changed, old = getattr(change.object, kind), getattr(change.old_object, kind)
        action = _ACTIONS[change.action]
        # In its history, the manager sets updated_at to the time of a removal.
        stamp = changed.meta.created_at if action == "create" else changed.meta.updated_at
        timestamp = time.time_ns() if live and action == "remove" else stamp.ToNanoseconds()
        event = {
            "Type": kind,
            "Action": action,
            "Actor": {"ID": changed.id, "Attributes": _attributes(kind, action, changed, old)},
            "scope": "swarm",
            "time": timestamp // NANO,
            "timeNano": timestamp,
        }
        if _matches(event, changed.spec.annotations.labels, filters):
            yield event


def _attributes(kind: str, action: str, new: Any, old: Any) -> dict[str, str]:
    name = new.spec.annotations.name
    attributes = {"name": name or (new.description.hostname if kind == "node" else "")}
    for key, get_value in _UPDATE_ATTRIBUTES.get(kind, {}).items() if action == "update" else ():
        before, after = get_value(old), get_value(new)
        if after and before != after:
            attributes |= {f"{key}.new": after} | ({f"{key}.old": before} if before else {})
    return dict(sorted(attributes.items()))


def _matches(event: JsonObject, labels: Mapping[str, str], filters: queries.Filters) -> bool:
    actor = event["Actor"]
    exact = {"type": event["Type"], "event": event["Action"], "scope": event["scope"]}
    if any(value not in filters[name] for name, value in exact.items() if name in filters):
        return False
    if not queries.has_labels({**labels, **actor["Attributes"]}, filters.get("label", ())):
        return False
    kinds = [kind for kind in filters if kind not in (*exact, "label")]
    if not kinds:
        return True
    return event["Type"] in kinds and any(
        actor["ID"].startswith(prefix) or actor["Attributes"]["name"].startswith(prefix)
        for prefix in filters[event["Type"]]
    )


ROUTES: Final = (Route("GET", "/events", events),)
