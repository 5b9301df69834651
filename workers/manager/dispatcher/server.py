"""Session, Heartbeat, Assignments, Tasks, UpdateTaskStatus and UpdateVolumeStatus."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, shutdown, tasks, times, vitals
from swarmd.api.protos import dispatcher_pb2_grpc
from swarmd.clock import Clock
from swarmd.errors import PermissionDeniedError, Status, SwarmError
from swarmd.logs import fields, get_logger
from swarmd.rpc.authorize import get_caller
from swarmd.rpc.sockets import split_host_port
from swarmd.store import (
    Created,
    Deleted,
    Event,
    Select,
    Store,
    Updated,
    Watcher,
    WatchOverflowError,
    by,
)
from workers.manager.dispatcher import clones
from workers.manager.dispatcher.assignments import (
    AssignmentSet,
    affected_nodes,
    affects_agent,
    assigned_ids,
)
from workers.manager.dispatcher.concurrency import ConcurrencyLimit
from workers.manager.dispatcher.heartbeats import (
    DEFAULT_PERIOD_SECONDS,
    GRACE_PERIODS,
    UNKNOWN_GRACE_PERIODS,
    Deadlines,
    period,
)
from workers.manager.dispatcher.messages import (
    incremental_message,
    session_fields,
    session_message,
    tasks_message,
)
from workers.manager.dispatcher.orphans import Orphans
from workers.manager.dispatcher.report_sizes import check_description, truncate_status
from workers.manager.dispatcher.serving_clock import DrainCalls, ServingClock, no_pending_calls
from workers.manager.dispatcher.sessions import Feed, Feeds, NodeNotFoundError, Sessions
from workers.manager.dispatcher.status_updates import NodeReport, StatusUpdates

_BATCH_CHANGES: Final = 100
_BATCH_SECONDS: Final = 0.1
_BURST_SECONDS: Final = 10 * _BATCH_SECONDS
_EVENTS_A_TURN: Final = 500
_UNKNOWN_MESSAGE: Final = 'Node moved to "unknown" state due to leadership change in cluster'
_State = api.NodeStatus.State
_STATUS_BY_PHASE: Final = {
    None: NodeReport(_State.READY),
    shutdown.Phase.STOPPING: NodeReport(_State.DISCONNECTED, nodes.SHUTTING_DOWN),
    shutdown.Phase.STOPPED: NodeReport(_State.DOWN, nodes.SHUT_DOWN),
}

log = get_logger(__name__)


class DispatcherStoppedError(SwarmError):
    """This manager does not lead (any more): the agent has to find the one that does."""

    status = Status.ABORTED


class Dispatcher(dispatcher_pb2_grpc.DispatcherServicer):
    """Serves the agents for as long as `run` runs; `node_id` is this manager's own.

    `reached_port` is the port of a manager that listens on every address of its host. Each agent is
    then told the address by which it came, which no other could know better.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: Random,
        node_id: str = "",
        *,
        wildcard_port: int = 0,
        drain_calls: DrainCalls = no_pending_calls,
    ) -> None:
        self._reached_port = wildcard_port
        self._node_id = node_id
        self._store = store
        self._clock = clock
        self._random = rng
        self._sessions = Sessions(clock, rng)
        self.vitals = self._sessions.vitals
        self._copies = clones.CloneDetector(self._sessions, self._wake, clock, rng)
        self.serving_clock = ServingClock(clock, drain_calls)
        """Its `run` is not ours: a manager that serves real agents runs it beside."""
        self._heartbeats = Deadlines(clock, self.serving_clock)
        self._limit = ConcurrencyLimit()
        self._orphans = Orphans(store, clock)
        self._updates = StatusUpdates(store, clock, rng, node_id)
        self._session_feeds = Feeds()
        self._task_feeds = Feeds()
        self._running = asyncio.Event()

    async def wait_running(self) -> None:
        """Return once agents are answered."""
        await self._running.wait()

    async def run(self) -> None:
        """Serve, until cancelled; then every stream ends, and every call is refused."""
        kinds = (api.Task, api.Node, api.Cluster, api.Volume)
        selects = [Select(kind) for kind in kinds]
        try:
            async with self._store.watch(*selects) as watcher, asyncio.TaskGroup() as group:
                group.create_task(self._updates.run())
                await self._expect_nodes()
                group.create_task(self._orphans.run())
                group.create_task(self._expire())
                self._running.set()
                await self._watch(watcher)
        finally:
            self._running.clear()
            self._sessions.clear()
            self._heartbeats.clear()
            self._orphans.clear()
            self._wake_all()

    # --- the calls

    async def Session(
        self, request: api.SessionRequest, context: Any
    ) -> AsyncIterator[api.SessionMessage]:
        """Register the node, then tell it of itself, the managers, the keys and the root CA."""
        node_id, host = (
            get_caller(context).node_id,
            split_host_port(get_caller(context).remote_addr)[0],
        )
        if first := await self._copies.find_original(node_id, request.session_id, host):
            self._updates.report_node(node_id, NodeReport(_State.READY, clones.warning(host)))
            async for session_id in self._copies.reject(node_id, host, first):
                yield self._message(context, session_id)
        phase = shutdown.from_metadata(context.invocation_metadata())
        session_id = await self._register(node_id, request, host, phase)
        with self._session_feeds.open(node_id) as feed:
            while True:
                async with self._limit:
                    self._check(node_id, session_id)
                    feed.take(_BATCH_CHANGES)
                    message = self._message(context, session_id)
                yield message
                await feed.wait()

    async def Heartbeat(self, request: api.HeartbeatRequest, context: Any) -> api.HeartbeatResponse:
        """The node lives; it is to say so again within the period."""
        node_id = get_caller(context).node_id
        if clones.is_clone_session(request.session_id):
            return api.HeartbeatResponse(period=times.duration(DEFAULT_PERIOD_SECONDS))
        within = self._period()
        self._hear(node_id, request.session_id, within)
        self._sessions.record_vitals(node_id, vitals.from_metadata(context.invocation_metadata()))
        if phase := shutdown.from_metadata(context.invocation_metadata()):
            await self._shut_down(node_id, phase)
        return api.HeartbeatResponse(period=times.duration(within))

    async def Assignments(
        self, request: api.AssignmentsRequest, context: Any
    ) -> AsyncIterator[api.AssignmentsMessage]:
        """What the node should know, as a full set and then as a chain of differences."""
        if clones.is_clone_session(request.session_id):
            async for nothing in self._copies.no_assignments():
                yield nothing
            return
        node_id = get_caller(context).node_id
        self._hear(node_id, request.session_id)
        known = AssignmentSet(node_id)
        sent_at = self._clock.monotonic()
        with self._task_feeds.open(node_id) as feed:
            async with self._limit:
                view = self._store.view()
                changes = known.update(view, assigned_ids(view, node_id))
            yield api.AssignmentsMessage(results_in="1", changes=changes)
            sequence = 1
            async for ids in self._changes(feed, node_id, request.session_id, sent_at):
                async with self._limit:
                    view = self._store.view()
                    everything = {*known.ids, *assigned_ids(view, node_id)} if feed.lost else ()
                    feed.lost = False
                    changes = known.update(view, everything or ids)
                if changes:
                    yield incremental_message(changes, sequence)
                    sequence += 1

    async def Tasks(
        self, request: api.TasksRequest, context: Any
    ) -> AsyncIterator[api.TasksMessage]:
        """All tasks of the node, anew at each change; agents that know Assignments do not ask."""
        node_id = get_caller(context).node_id
        self._hear(node_id, request.session_id)
        sent_at = self._clock.monotonic()
        with self._task_feeds.open(node_id) as feed:
            yield tasks_message(self._store.view(), node_id)
            async for _ in self._changes(feed, node_id, request.session_id, sent_at):
                feed.take(len(feed.changed))
                yield tasks_message(self._store.view(), node_id)

    async def UpdateTaskStatus(
        self, request: api.UpdateTaskStatusRequest, context: Any
    ) -> api.UpdateTaskStatusResponse:
        """What became of the node's tasks; one task that is not its own refuses all."""
        if clones.is_clone_session(request.session_id):
            return api.UpdateTaskStatusResponse()
        node_id = get_caller(context).node_id
        self._hear(node_id, request.session_id)
        view = self._store.view()
        known = []
        for update in request.updates:
            task = view.tasks.get(update.task_id)
            if task is not None and task.node_id != node_id:
                message = "cannot update a task not assigned this node"
                raise PermissionDeniedError(message)
            if task is not None and update.HasField("status"):
                known.append(update)
        for update in known:
            self._updates.report_task(update.task_id, truncate_status(update.status))
        return api.UpdateTaskStatusResponse()

    async def UpdateVolumeStatus(
        self, request: api.UpdateVolumeStatusRequest, context: Any
    ) -> api.UpdateVolumeStatusResponse:
        """Which volumes the node no longer uses."""
        node_id = get_caller(context).node_id
        self._hear(node_id, request.session_id)
        for update in request.updates:
            if update.unpublished:
                self._updates.report_unpublished(update.id, node_id)
        return api.UpdateVolumeStatusResponse()

    # --- sessions

    def _message(self, context: Any, session_id: str) -> api.SessionMessage:
        view, agent = self._store.view(), get_caller(context)
        return session_message(view, agent, session_id, self._node_id, self._reached_port)

    async def _register(
        self, node_id: str, request: api.SessionRequest, addr: str, phase: shutdown.Phase | None
    ) -> str:
        self._check_running()
        known = self._sessions.is_valid(node_id, request.session_id)
        if not known:
            self._sessions.count_attempt(node_id)
        description = request.description if request.HasField("description") else None
        if description is not None:
            check_description(description)
        report = replace(_STATUS_BY_PHASE[phase], addr=addr, description=description)
        if self._store.view().nodes.get(node_id) is None:
            raise NodeNotFoundError
        # So that it is not taken for lost while this is written.
        self._heartbeats.set(node_id, GRACE_PERIODS * self._period())
        self._orphans.cancel_timer(node_id)
        await self._updates.report_node(node_id, report).wait()
        self._check_running()
        if known:
            self._sessions.resume(node_id, addr)
            self._sessions.record_shutdown(node_id, phase)
            return request.session_id
        session_id = self._sessions.register(node_id, addr)
        self._sessions.record_shutdown(node_id, phase)
        self._wake(node_id)  # streams of the session before end
        log.info("agent registered", extra=fields(node=node_id, addr=addr))
        if description is not None:
            self._warn_of_namesakes(node_id, description.hostname)
        return session_id

    def _warn_of_namesakes(self, node_id: str, hostname: str) -> None:
        """A node says itself what it is called, and constraints on node.hostname go by that."""
        found = self._store.view().nodes.find(by.name(hostname)) if hostname else []
        others = [one.id for one in found if one.id != node_id and one.status.state == _State.READY]
        if others:
            details = fields(hostname=hostname, node=node_id, others=", ".join(others))
            log.warning(
                "two nodes have the same host name: use node.id to tell them apart", extra=details
            )

    def _check_running(self) -> None:
        if not self._running.is_set():
            message = "dispatcher is stopped"
            raise DispatcherStoppedError(message)

    def _check(self, node_id: str, session_id: str) -> None:
        self._check_running()
        self._sessions.check(node_id, session_id)

    def _hear(self, node_id: str, session_id: str, within: float = 0.0) -> None:
        """Any call of a session counts as a heartbeat; only to one is it told the next's period."""
        self._check(node_id, session_id)
        told_period = self._sessions.touch(node_id, within) or self._period()
        if self._sessions.expire_clones(node_id) and not self._sessions.shutdown_phase(node_id):
            self._updates.report_node(node_id, NodeReport(_State.READY))
        self._heartbeats.set(node_id, GRACE_PERIODS * told_period)

    def _period(self) -> float:
        return period(self._cluster(), self._random, self._clock.monotonic())

    def _cluster(self) -> api.Cluster:
        return next(iter(self._store.view().clusters.find()), api.Cluster())

    async def _changes(
        self, feed: Feed, node_id: str, session_id: str, sent_at: float
    ) -> AsyncIterator[list[str]]:
        """Ids of tasks and volumes that changed, for as long as the session is valid.

        The rate is limited to one batch per 100 changes or 100 ms. Idle time allows a short burst,
        so the few consecutive changes that restart a task are not delayed.
        """
        while True:
            await feed.wait()
            self._check(node_id, session_id)
            pause = sent_at + _BATCH_SECONDS - self._clock.monotonic()
            if pause > 0 and len(feed.changed) < _BATCH_CHANGES:
                await self._clock.sleep(pause)
                self._check(node_id, session_id)
            now = self._clock.monotonic()
            sent_at = min(now, max(sent_at + _BATCH_SECONDS, now - _BURST_SECONDS))
            yield feed.take(_BATCH_CHANGES)

    # --- nodes that come and go

    async def _expect_nodes(self) -> None:
        """A new leader knows no session: nodes are UNKNOWN until their agents come back."""
        report = NodeReport(_State.UNKNOWN, _UNKNOWN_MESSAGE)
        written = None
        for node in self._store.view().nodes.find():
            if node.status.state == _State.DOWN:
                self._orphans.start_timer(node.id)
                continue
            self._sessions.expect(node.id, node.status.addr)
            self._heartbeats.set(node.id, UNKNOWN_GRACE_PERIODS * self._period())
            written = self._updates.report_node(node.id, report)
        if written is not None:
            await written.wait()

    async def _shut_down(self, node_id: str, phase: shutdown.Phase) -> None:
        """Store the phase, after the task statuses that the node has reported."""
        if self._sessions.shutdown_phase(node_id) is shutdown.Phase.STOPPED:
            phase = shutdown.Phase.STOPPED  # heartbeats can overtake each other
        self._sessions.record_shutdown(node_id, phase)
        if phase is shutdown.Phase.STOPPED:
            await self._updates.flush()
            self._check_running()
            self._interrupt_tasks(node_id)
        await self._updates.report_node(node_id, _STATUS_BY_PHASE[phase]).wait()

    def _interrupt_tasks(self, node_id: str) -> None:
        """Record the shutdown on tasks that the node never started, so they use no attempt."""
        for task in self._store.view().tasks.find(by.node(node_id)):
            is_due = tasks.is_wanted_job(task) and task.desired_state > api.TaskState.READY
            if is_due and tasks.is_assigned(task) and not tasks.has_started(task):
                status = api.TaskStatus(timestamp=times.timestamp(self._clock.now()))
                tasks.mark_stopped_by_shutdown(status, task.id)
                self._updates.report_task(task.id, status)

    async def _expire(self) -> None:
        while True:
            for node_id in await self._heartbeats.next_due():
                self._lose(node_id)

    def _lose(self, node_id: str) -> None:
        registration = self._sessions.remove(node_id)
        if registration is None:
            return
        message = "heartbeat failure"
        if not registration.session_id:
            message += ' for node in "unknown" state'
        if registration.shutdown:
            message = nodes.SHUT_DOWN
        else:
            log.warning("node is down", extra=fields(node=node_id, reason=message))
        self._updates.report_node(node_id, NodeReport(_State.DOWN, message))
        self._orphans.start_timer(node_id)
        self._wake(node_id)

    def _forget(self, node_id: str) -> None:
        """The node was removed from the cluster: its session ends."""
        self._sessions.remove(node_id)
        self._heartbeats.drop(node_id)
        self._orphans.cancel_timer(node_id)
        self._wake(node_id)

    def _wake(self, node_id: str) -> None:
        self._session_feeds.wake(node_id)
        self._task_feeds.wake(node_id)

    def _wake_all(self, *, lost: bool = False) -> None:
        self._session_feeds.wake_all(lost=lost)
        self._task_feeds.wake_all(lost=lost)

    # --- the one watcher of the store, for all sessions

    async def _watch(self, watcher: Watcher) -> None:
        while True:
            try:
                events = await watcher.next()
                for start in range(0, len(events), _EVENTS_A_TURN):
                    for event in events[start : start + _EVENTS_A_TURN]:
                        self._observe(event)
                    await asyncio.sleep(0)
            except WatchOverflowError:
                log.warning("the dispatcher fell behind: sending every agent its full state again")
                self._wake_all(lost=True)

    def _observe(self, event: Event) -> None:
        match event:
            case Updated(api.Task() as task, old):
                if task.node_id in self._task_feeds and affects_agent(old, task):
                    self._task_feeds.wake(task.node_id, task.id)
            case Created(api.Task() as task) | Deleted(api.Task() as task):
                self._task_feeds.wake(task.node_id, task.id)
            case Deleted(api.Node() as node):
                self._forget(node.id)
            case Updated(api.Node() as node, old):
                self._session_feeds.wake(node.id)
                if node.manager_status != old.manager_status:
                    self._session_feeds.wake_all()
            case Updated(api.Cluster() as cluster, old):
                if session_fields(cluster) != session_fields(old):
                    self._session_feeds.wake_all()
            case _:
                self._observe_volume(event)

    def _observe_volume(self, event: Event) -> None:
        match event:
            case Updated(api.Volume() as volume, old):
                for node_id in affected_nodes(old, volume):
                    self._task_feeds.wake(node_id, volume.id)
            case Deleted(api.Volume() as volume):
                for node_id in affected_nodes(volume, api.Volume()):
                    self._task_feeds.wake(node_id, volume.id)
            case _:
                pass
