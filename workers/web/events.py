"""/events: what changes in the cluster, one JSON object a line, and what this host's engine tells.

The managers keep changes of late: so `since` finds them also when this worker is new.
"""

import json
import re
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from typing import Any, Final

from google.protobuf.timestamp_pb2 import Timestamp

from swarmd import api
from swarmd.api.enums import ANY_ACTION
from swarmd.clock import time_limit
from swarmd.docker_json.tables import Shape
from swarmd.docker_json.words import (
    AVAILABILITIES,
    NODE_STATES,
    REACHABILITIES,
    ROLES,
    UPDATE_STATES,
)
from swarmd.rpc.lists import KEPT
from workers.web import queries
from workers.web.http import HttpError, Response
from workers.web.routes import Call, Route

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
_NANO: Final = 1_000_000_000
_REPLAY_SECONDS: Final = 10.0  # for what is past: it ends by itself, before that
_UNIX: Final = re.compile(r"(\d{1,11})(?:\.(\d{1,9}))?", re.ASCII)

_TOLD: Final[Mapping[str, Mapping[str, Callable[[Any], str]]]] = {
    "service": {
        "image": lambda one: one.spec.task.container.image,
        "replicas": lambda one: (
            str(one.spec.replicated.replicas) if one.spec.HasField("replicated") else ""
        ),
        "updatestate": lambda one: (
            UPDATE_STATES.word(one.update_status.state) if one.HasField("update_status") else ""
        ),
    },
    "node": {
        "availability": lambda one: AVAILABILITIES.word(one.spec.availability),
        "role": lambda one: ROLES.word(one.spec.desired_role),
        "state": lambda one: NODE_STATES.word(one.status.state),
        "leader": lambda one: str(one.manager_status.leader).lower() if _manages(one) else "",
        "reachability": lambda one: (
            REACHABILITIES.word(one.manager_status.reachability) if _manages(one) else ""
        ),
    },
}
"""What an update tells of, as it was and as it is."""


def _manages(node: api.Node) -> bool:
    return node.HasField("manager_status")


async def events(call: Call) -> Response:
    query = call.request.query
    wanted = queries.filters(query, _FILTERS)
    since, until = (_nanoseconds(query.get(name, "")) for name in ("since", "until"))
    if since and until and since > until:
        raise HttpError(400, f"`since` time ({since}) cannot be after `until` time ({until})")
    cluster = await call.cluster()
    entries = [api.WatchRequest.WatchEntry(kind=kind, action=ANY_ACTION) for kind in _KINDS]
    request = api.WatchRequest(entries=entries, include_old_object=True)
    feed = cluster.watch.Watch(request, metadata=(KEPT,) if since else ())
    found = _within(feed, since or 0, until)
    return Response(headers={"Content-Type": "application/json"}, body=_lines(feed, found, wanted))


def _nanoseconds(text: str) -> int:
    """A Unix time, or one as JSON has it; 0 for none."""
    if not text:
        return 0
    if unix := _UNIX.fullmatch(text):
        return int(unix[1]) * _NANO + int((unix[2] or "").ljust(9, "0"))
    stamp = Timestamp()
    try:
        stamp.FromJsonString(text)
    except ValueError as error:
        raise HttpError(400, f"{text!r} is no time such as 1700000000.5: {error}") from error
    return stamp.ToNanoseconds()


async def _lines(
    feed: Any, found: AsyncIterator[Shape], wanted: queries.Filters
) -> AsyncIterator[bytes]:
    try:
        async for event in found:
            if _fits(event, wanted):
                yield json.dumps(event, ensure_ascii=False, separators=(",", ":")).encode() + b"\n"
    finally:
        feed.cancel()


async def _within(feed: Any, since: int, until: int) -> AsyncIterator[Shape]:
    """Those from `since` on, and, where there is an `until`, until then.

    The feed opens with an empty message. After what was kept, where that was asked for, it has
    another one.
    """
    now, openings = since, 2 if since else 1
    left = max(until / _NANO - time.time(), _REPLAY_SECONDS) if until else None
    try:
        async with time_limit(left):
            async for message in feed:
                openings -= not message.events
                if not openings and 0 < until <= time.time_ns():
                    return
                for event in _told(message, now):
                    now = event["timeNano"]
                    if until and now > until:
                        return
                    if now >= since:
                        yield event
    except TimeoutError:
        return


def _told(message: api.WatchMessage, now: int) -> Iterator[Shape]:
    """`now` is when something was removed: no object says so any more."""
    for one in message.events:
        kind = one.object.WhichOneof("Object") or ""
        changed, old = getattr(one.object, kind), getattr(one.old_object, kind)
        action = _ACTIONS[one.action]
        stamps = {"create": changed.meta.created_at, "update": changed.meta.updated_at}
        moment = stamps[action].ToNanoseconds() if action in stamps else now or time.time_ns()
        yield {
            "Type": kind,
            "Action": action,
            "Actor": {"ID": changed.id, "Attributes": _attributes(kind, action, changed, old)},
            "scope": "swarm",
            "time": moment // _NANO,
            "timeNano": moment,
        }


def _attributes(kind: str, action: str, one: Any, old: Any) -> dict[str, str]:
    name = one.spec.annotations.name
    told = {"name": name or (one.description.hostname if kind == "node" else "")}
    for what, tell in _TOLD.get(kind, {}).items() if action == "update" else ():
        before, after = tell(old), tell(one)
        if after and before != after:
            told |= {f"{what}.new": after} | ({f"{what}.old": before} if before else {})
    return dict(sorted(told.items()))


def _fits(event: Shape, wanted: queries.Filters) -> bool:
    actor = event["Actor"]
    exact = {"type": event["Type"], "event": event["Action"], "scope": event["scope"]}
    if any(value not in wanted[name] for name, value in exact.items() if name in wanted):
        return False
    named = [kind for kind in wanted if kind not in (*exact, "label")]
    if not named:
        return "label" not in wanted
    return event["Type"] in named and any(
        actor["ID"].startswith(one) or actor["Attributes"]["name"].startswith(one)
        for one in wanted[event["Type"]]
    )


ROUTES: Final = (Route("GET", "/events", events),)
