"""Follows the managers, and tells every open page what changed since it last heard."""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator
from typing import Any, Final

from grpc import StatusCode, aio

from swarmd import api, logs
from swarmd.api.enums import ANY_ACTION
from swarmd.api.protos.condition_pb2 import GetConditionRequest, GetConditionResponse
from swarmd.api.protos.condition_pb2_grpc import ConditionStub
from swarmd.api.protos.governor_pb2 import Breaker, ListBreakersRequest
from swarmd.api.protos.governor_pb2_grpc import GovernorStub
from swarmd.api.protos.journal_pb2 import WatchJournalRequest
from swarmd.api.protos.journal_pb2_grpc import JournalStub
from swarmd.errors import SwarmError
from workers.web.cluster import Cluster
from workers.web.dashboard import details, views
from workers.web.dashboard.views import View
from workers.web.host import Host

log = logs.get_logger(__name__)
_PAUSE_SECONDS: Final = 0.4  # between two looks: a page need not draw more often
_NODE_SECONDS: Final = 0.001  # … and less often, the more there is to draw
_RETRY_SECONDS: Final = 1.0
_CONDITION_SECONDS: Final = 5.0  # as often as nodes say how they fare
_MAX_REMOVALS: Final = 1000
_GONE: Final = api.WatchActionKind.WATCH_ACTION_REMOVE
_KINDS: Final = ("node", "service", "task")
_SHOWN: Final = ("node", "service", "vitals")


class Feed:
    """One for all pages; it follows only while one is open."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._readers = 0
        self._serial = 0
        self._following: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self._forget()

    def _forget(self) -> None:
        self._objects: dict[str, dict[str, Any]] = {kind: {} for kind in _KINDS}
        self._of: dict[str, set[str]] = {}
        """Ids of tasks, by the id of their service and of their node."""
        self._breakers: dict[str, Breaker] = {}
        self._condition = GetConditionResponse()
        self._dirty: set[str] = set()
        self._shown: dict[str, dict[str, Any]] = {kind: {} for kind in _SHOWN}
        self._serials: dict[tuple[str, str], int] = {}
        self._complete_since = self._serial + 1
        """A reader that has seen less may have missed a removal, and gets a full snapshot."""
        self._entries: deque[tuple[int, View]] = deque(maxlen=details.MAX_JOURNAL_ENTRIES)
        self._told: View | None = None
        self._listed = asyncio.Event()
        self._lost = False

    def tasks(self, owner_id: str) -> list[api.Task] | None:
        """Those of a service or node; None while it is not known which there are."""
        if self._told is None:
            return None
        known = self._objects["task"]
        return [known[one] for one in self._of.get(owner_id, ())]

    async def changes(self) -> AsyncIterator[View]:
        """All that there is, then what changes; `lost` while no manager answers."""
        self._readers += 1
        if self._following is None:
            self._following = asyncio.create_task(self._follow_for_ever(), name="feed")
        seen = 0
        try:
            while True:
                changed, news = self._changed, self._since(seen)
                seen = self._serial if self._told is not None else 0
                if news:
                    yield news
                await changed.wait()
        finally:
            self._readers -= 1
            if not self._readers:
                self._following.cancel()
                self._following = None
                self._forget()

    def _since(self, seen: int) -> View:
        if self._told is None:
            return {"lost": True} if self._lost else {}
        if seen < self._complete_since:
            seen = 0
        found: View = {kind: {} for kind in _SHOWN}
        for (kind, object_id), serial in self._serials.items():
            if serial > seen:
                found[kind][object_id] = self._shown[kind].get(object_id)
        entries = [entry for serial, entry in self._entries if serial > seen]
        return {**found, **self._told, "all": not seen, "journal": entries}

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def _follow_for_ever(self) -> None:
        while True:
            try:
                await self._follow()
            except (SwarmError, aio.AioRpcError, ConnectionError) as error:
                log.debug("no manager answers the page", extra=logs.fields(reason=error))
            except Exception:
                log.exception("following the managers failed: trying again")
            self._forget()
            self._lost = True
            self._wake()
            await asyncio.sleep(_RETRY_SECONDS)

    async def _follow(self) -> None:
        """Until the manager ends; raises what ended it."""
        channel = await self._host.channel()
        parts = [
            asyncio.create_task(one)
            for one in (
                self._read(Cluster(channel)),
                self._read_journal(channel),
                self._read_condition(channel),
                self._draw(),
            )
        ]
        try:
            done, _ = await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
            for one in done:
                one.result()
        finally:
            for one in parts:
                one.cancel()
            await asyncio.gather(*parts, return_exceptions=True)

    async def _read(self, cluster: Cluster) -> None:
        entries = [api.WatchRequest.WatchEntry(kind=kind, action=ANY_ACTION) for kind in _KINDS]
        watch = cluster.watch.Watch(api.WatchRequest(entries=entries))
        messages = aiter(watch)
        try:
            await anext(messages)  # from here on nothing is missed
            for kind in _KINDS:
                for one in await cluster.list(kind):
                    self._take(kind, one)
            self._listed.set()
            async for message in messages:
                for event in message.events:
                    kind = event.object.WhichOneof("Object") or ""
                    self._take(kind, getattr(event.object, kind), gone=event.action == _GONE)
        finally:
            watch.cancel()

    def _take(self, kind: str, one: Any, *, gone: bool = False) -> None:
        """The list may be newer than the first events, and then counts."""
        known = self._objects[kind].get(one.id)
        if known is not None and known.meta.version.index > one.meta.version.index and not gone:
            return
        for owner in (one.service_id, one.node_id) if kind == "task" else (one.id,):
            self._dirty.add(owner)
            if kind == "task" and owner:
                tasks = self._of.setdefault(owner, set())
                (tasks.discard if gone else tasks.add)(one.id)
                if not tasks:
                    del self._of[owner]
        if gone:
            self._objects[kind].pop(one.id, None)
        else:
            self._objects[kind][one.id] = one

    async def _read_journal(self, channel: aio.Channel) -> None:
        watch = JournalStub(channel).WatchJournal(WatchJournalRequest())
        messages = aiter(watch)
        try:
            await anext(messages)
            known = await details.list_journal(channel)
            for entry in reversed(known):
                self._add(entry)
            async for message in messages:
                for entry in map(details.entry_view, message.entries):
                    if entry not in known:  # it may have been written before they were listed
                        self._add(entry)
        finally:
            watch.cancel()

    def _add(self, entry: View) -> None:
        self._serial += 1
        self._entries.append((self._serial, entry))

    async def _read_condition(self, channel: aio.Channel) -> None:
        governor: Any = GovernorStub(channel)
        condition: Any = ConditionStub(channel)
        while True:
            reply = await governor.ListBreakers(ListBreakersRequest())
            found = {one.id: one for one in reply.breakers}
            self._dirty |= found.keys() ^ self._breakers.keys()
            self._breakers = found
            try:
                self._condition = await condition.GetCondition(GetConditionRequest())
            except aio.AioRpcError as error:
                if error.code() is not StatusCode.UNIMPLEMENTED:  # by a leader of an older version
                    raise
            await self._listed.wait()
            self._take_condition()
            await asyncio.sleep(_CONDITION_SECONDS)

    def _take_condition(self) -> None:
        nodes, services = self._objects["node"], self._shown["service"]
        for one in self._condition.nodes:
            if one.node_id in nodes:
                memory = nodes[one.node_id].description.resources.memory_bytes
                self._put("vitals", one.node_id, views.vitals_view(one, memory))
        # A service fails for a while only: it is well again without any change of it.
        self._dirty |= {name for name, one in services.items() if one["state"] == "failing"}

    async def _draw(self) -> None:
        await self._listed.wait()
        drawn = 0
        while True:
            dirty, self._dirty = self._dirty, set()
            self._show(dirty)
            if drawn != self._serial:
                drawn = self._serial
                self._wake()
            await asyncio.sleep(max(_PAUSE_SECONDS, _NODE_SECONDS * len(self._shown["node"])))

    def _show(self, dirty: set[str]) -> None:
        for object_id in dirty:
            mine = [self._objects["task"][one] for one in self._of.get(object_id, ())]
            if node := self._objects["node"].get(object_id):
                self._put("node", object_id, views.node_view(node, mine))
            elif service := self._objects["service"].get(object_id):
                held = self._breakers.get(object_id)
                shape = views.service_view(service, mine, held, time.time())
                self._put("service", object_id, shape)
            else:
                for kind in self._shown:
                    if self._shown[kind].pop(object_id, None):
                        self._note(kind, object_id)
        self._prune_removals()
        told = views.cluster_view(self._condition, self._shown["node"], self._shown["service"])
        if told != self._told:
            self._told = told
            self._serial += 1

    def _prune_removals(self) -> None:
        if len(self._serials) > sum(map(len, self._shown.values())) + _MAX_REMOVALS:
            self._serials = {
                (kind, object_id): serial
                for (kind, object_id), serial in self._serials.items()
                if object_id in self._shown[kind]
            }
            self._complete_since = self._serial

    def _put(self, kind: str, object_id: str, shape: Any) -> None:
        if self._shown[kind].get(object_id) != shape:
            self._shown[kind][object_id] = shape
            self._note(kind, object_id)

    def _note(self, kind: str, object_id: str) -> None:
        self._serial += 1
        self._serials[kind, object_id] = self._serial
