"""Watch the cluster and stream incremental updates to every open dashboard."""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api.enums import ANY_ACTION
from swarmd.api.protos.condition_pb2 import GetConditionRequest, GetConditionResponse
from swarmd.api.protos.condition_pb2_grpc import ConditionStub
from swarmd.api.protos.journal_pb2 import WatchJournalRequest
from swarmd.api.protos.journal_pb2_grpc import JournalStub
from swarmd.api.protos.states_pb2 import ListStatesRequest, ServiceState
from swarmd.common import logs
from swarmd.common.concurrency import Changes, OwnedTasks, first_of
from swarmd.errors import SwarmError
from swarmd.rpc.lists import get_status_name
from swarmd.rpc.states import read_states
from workers.web.cluster import Cluster
from workers.web.dashboard import details, stacks, views
from workers.web.dashboard.history import Histories
from workers.web.dashboard.usage import UsageHistory
from workers.web.dashboard.views import View
from workers.web.host import Host

log = logs.get_logger(__name__)
_MIN_PUBLISH_INTERVAL: Final = 0.4
_INTERVAL_PER_NODE: Final = 0.001  # larger clusters take longer to render
_RETRY_SECONDS: Final = 1.0
_CONDITION_SECONDS: Final = 5.0  # the rate at which nodes report resource usage
_DEPLOYMENT_SECONDS: Final = 2.0
_PROGRESS_SECONDS: Final = 0.5  # while a deployment is active
_MAX_REMOVALS: Final = 1000
_REMOVE: Final = api.WatchActionKind.WATCH_ACTION_REMOVE
_KINDS: Final = ("node", "service", "task")
_VIEW_KINDS: Final = ("node", "service", "vitals", "usage", "deployment", "history", "domain")


class Feed:
    """A feed for all dashboards of one identity. It watches the cluster while it has readers."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._readers = 0
        self._serial = 0
        self._watcher = OwnedTasks()
        self._changes = Changes()
        self.usage = UsageHistory()
        self.is_revoked = False
        """Whether the manager has refused the feed, which then has no data and cannot be reused."""
        self._has_ended = False
        self._reset()

    def end(self) -> None:
        """Notify the readers that their sessions end with this process."""
        self._has_ended = True
        self._changes.notify()

    def _reset(self) -> None:
        self._objects: dict[str, dict[str, Any]] = {kind: {} for kind in _KINDS}
        self._task_ids: dict[str, set[str]] = {}
        """Task IDs, indexed by both service ID and node ID."""
        self._condition = GetConditionResponse()
        self._dirty: set[str] = set()
        self._views: dict[str, dict[str, Any]] = {kind: {} for kind in _VIEW_KINDS}
        self._serials: dict[tuple[str, str], int] = {}
        self._complete_since = self._serial + 1
        """A reader that has seen less may have missed a removal, and gets a full snapshot."""
        self._entries: deque[tuple[int, View]] = deque(maxlen=details.MAX_JOURNAL_ENTRIES)
        self._summary: View | None = None
        self._listed = asyncio.Event()
        self._disconnected = False
        self.usage.latest = {}

    def tasks(self, owner_id: str) -> list[api.Task] | None:
        """Return the tasks of a service or node, or None if they have not been loaded yet."""
        if self._summary is None:
            return None
        tasks = self._objects["task"]
        return [tasks[task_id] for task_id in self._task_ids.get(owner_id, ())]

    async def changes(self) -> AsyncIterator[View]:
        """Yield a snapshot and then updates. Yield {"lost": True} if no manager is reachable."""
        self._readers += 1
        if self._readers == 1:
            _ = self._watcher.start(self._watch_with_retries(), name="feed")
        seen = 0
        try:
            while not self.is_revoked:
                changed, update = self._changes.next, self._changes_since(seen)
                seen = self._serial if self._summary is not None else 0
                if update:
                    yield update
                await changed.wait()
        finally:
            self._readers -= 1
            if not self._readers:
                self._reset()
                await self._watcher.close()

    def _changes_since(self, seen: int) -> View:
        if self._has_ended:
            return {"ended": True}
        if self._summary is None:
            return {"lost": True} if self._disconnected else {}
        if seen < self._complete_since:
            seen = 0
        changed: View = {kind: {} for kind in _VIEW_KINDS}
        for (kind, object_id), serial in self._serials.items():
            if serial > seen:
                changed[kind][object_id] = self._views[kind].get(object_id)
        entries = [entry for serial, entry in self._entries if serial > seen]
        return {**changed, **self._summary, "all": not seen, "journal": entries}

    async def _watch_with_retries(self) -> None:
        while not self.is_revoked:
            try:
                await self._watch()
            except (SwarmError, aio.AioRpcError, ConnectionError) as error:
                self.is_revoked = get_status_name(error) == "PERMISSION_DENIED"
                log.debug("dashboard feed cannot reach a manager", extra=logs.fields(reason=error))
            except Exception:
                log.exception("dashboard feed failed; retrying")
            self._reset()
            self._disconnected = True
            self._changes.notify()
            await asyncio.sleep(_RETRY_SECONDS)

    async def _watch(self) -> None:
        """Run all watch loops until one of them exits, and propagate its error."""
        channel = await self._host.channel()
        await first_of(
            self._watch_objects(Cluster(channel)),
            self._watch_journal(channel),
            self._poll_condition(channel),
            self._poll_deployments(channel),
            self._poll_domains(channel),
            self._sample_usage(channel),
            self._publish(channel),
        )

    async def _watch_objects(self, cluster: Cluster) -> None:
        entries = [api.WatchRequest.WatchEntry(kind=kind, action=ANY_ACTION) for kind in _KINDS]
        watch = cluster.watch.Watch(api.WatchRequest(entries=entries))
        messages = aiter(watch)
        try:
            await anext(messages)  # the watch is established, so no later change is missed
            for kind in _KINDS:
                for record in await cluster.list(kind):
                    self._update_object(kind, record)
            self._listed.set()
            async for message in messages:
                for event in message.events:
                    kind = event.object.WhichOneof("Object") or ""
                    self._update_object(
                        kind, getattr(event.object, kind), removed=event.action == _REMOVE
                    )
        finally:
            watch.cancel()

    def _update_object(self, kind: str, record: Any, *, removed: bool = False) -> None:
        """Store or remove an object. Updates that are older than the initial list are ignored."""
        cached = self._objects[kind].get(record.id)
        if (
            cached is not None
            and cached.meta.version.index > record.meta.version.index
            and not removed
        ):
            return
        if kind == "node" and cached is not None and cached.status.state != record.status.state:
            self._dirty |= self._objects["service"].keys()  # its tasks may no longer count
        for owner in (record.service_id, record.node_id) if kind == "task" else (record.id,):
            self._dirty.add(owner)
            if kind == "task" and owner:
                tasks = self._task_ids.setdefault(owner, set())
                (tasks.discard if removed else tasks.add)(record.id)
                if not tasks:
                    del self._task_ids[owner]
        if removed:
            self._objects[kind].pop(record.id, None)
        else:
            self._objects[kind][record.id] = record

    async def _watch_journal(self, channel: aio.Channel) -> None:
        watch = JournalStub(channel).WatchJournal(WatchJournalRequest())
        messages = aiter(watch)
        try:
            await anext(messages)
            history = await details.list_journal(channel)
            for entry in reversed(history):
                self._add_entry(entry)
            async for message in messages:
                for entry in map(details.entry_view, message.entries):
                    if entry not in history:  # the watch and the history can overlap
                        self._add_entry(entry)
        finally:
            watch.cancel()

    def _add_entry(self, entry: View) -> None:
        self._serial += 1
        self._entries.append((self._serial, entry))

    async def _poll_condition(self, channel: aio.Channel) -> None:
        condition: Any = ConditionStub(channel)
        while True:
            self._condition = await condition.GetCondition(GetConditionRequest())
            await self._listed.wait()
            self._apply_condition()
            self._serial += 1  # A page that gets no update for some time is stale.
            await asyncio.sleep(_CONDITION_SECONDS)

    async def _poll_deployments(self, channel: aio.Channel) -> None:
        histories = Histories(channel)
        known: dict[str, View] = {}
        while True:
            known = await stacks.read_deployments(channel, known)
            await self._changes.wait_until(lambda: self._summary is not None)
            services = self._views["service"].values()
            self._replace_views("history", await histories.read(services, known.values()))
            active = {key: view for key, view in known.items() if view["active"]}
            self._replace_views("deployment", active)
            await asyncio.sleep(_PROGRESS_SECONDS if active else _DEPLOYMENT_SECONDS)

    async def _poll_domains(self, channel: aio.Channel) -> None:
        while True:
            self._replace_views("domain", await stacks.read_domains(channel))
            await asyncio.sleep(_CONDITION_SECONDS)

    async def _sample_usage(self, channel: aio.Channel) -> None:
        await self._listed.wait()
        await self.usage.sample(channel, self._objects["task"].values)

    def _apply_condition(self) -> None:
        nodes = self._objects["node"]
        for condition in self._condition.nodes:
            if condition.node_id in nodes:
                memory = nodes[condition.node_id].description.resources.memory_bytes
                self._set_view("vitals", condition.node_id, views.vitals_view(condition, memory))
        # A state also depends on the time and on other services.
        self._dirty |= self._objects["service"].keys()

    async def _publish(self, channel: aio.Channel) -> None:
        await self._listed.wait()
        published = 0
        while True:
            dirty, self._dirty = self._dirty, set()
            self._replace_views("usage", self.usage.latest)
            request = ListStatesRequest(service_ids=dirty & self._objects["service"].keys())
            states = await read_states(channel, request) if request.service_ids else []
            self._rebuild_views(dirty, {state.service_id: state for state in states})
            if published != self._serial:
                published = self._serial
                self._changes.notify()
            await asyncio.sleep(
                max(_MIN_PUBLISH_INTERVAL, _INTERVAL_PER_NODE * len(self._views["node"]))
            )

    async def _list(self, kind: str) -> list[Any]:
        return list(self._objects[kind].values())

    def _rebuild_views(self, dirty: set[str], states: Mapping[str, ServiceState]) -> None:
        for object_id in dirty:
            tasks = [
                self._objects["task"][task_id] for task_id in self._task_ids.get(object_id, ())
            ]
            if node := self._objects["node"].get(object_id):
                self._set_view("node", object_id, views.node_view(node, tasks))
            elif service := self._objects["service"].get(object_id):
                state = states.get(object_id, ServiceState())
                view = views.service_view(service, state, tasks, time.time())
                self._set_view("service", object_id, view)
            else:
                for kind in ("node", "service", "vitals"):
                    if self._views[kind].pop(object_id, None):
                        self._mark_changed(kind, object_id)
        self._prune_removals()
        summary = views.cluster_view(
            self._condition,
            self._views["node"],
            self._views["service"],
            self._views["domain"].values(),
        )
        if summary != self._summary:
            self._summary = summary
            self._serial += 1

    def _prune_removals(self) -> None:
        if len(self._serials) > sum(map(len, self._views.values())) + _MAX_REMOVALS:
            self._serials = {
                (kind, object_id): serial
                for (kind, object_id), serial in self._serials.items()
                if object_id in self._views[kind]
            }
            self._complete_since = self._serial

    def _replace_views(self, kind: str, current: Mapping[str, Any]) -> None:
        for object_id in self._views[kind].keys() - current.keys():
            del self._views[kind][object_id]
            self._mark_changed(kind, object_id)
        for object_id, view in current.items():
            self._set_view(kind, object_id, view)

    def _set_view(self, kind: str, object_id: str, view: Any) -> None:
        if self._views[kind].get(object_id) != view:
            self._views[kind][object_id] = view
            self._mark_changed(kind, object_id)

    def _mark_changed(self, kind: str, object_id: str) -> None:
        self._serial += 1
        self._serials[kind, object_id] = self._serial
