"""The Dispatcher service."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.conditions import NodeCondition
from swarmd.api.protos import dispatcher_pb2_grpc
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import PermissionDeniedError, Status, SwarmError
from swarmd.rpc.authorize import get_caller
from swarmd.rpc.sockets import split_host_port
from swarmd.rules.lifecycle import shutdown
from swarmd.rules.scheduling import vitals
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
from workers.manager.common.guard import Guard
from workers.manager.dispatcher import clones
from workers.manager.dispatcher.assignments import (
    AssignmentSet,
    affected_nodes,
    affects_agent,
    assigned_ids,
)
from workers.manager.dispatcher.concurrency import ConcurrencyLimit
from workers.manager.dispatcher.disconnects import Disconnects
from workers.manager.dispatcher.heartbeats import (
    DEFAULT_PERIOD_SECONDS,
    GRACE_PERIODS,
    UNKNOWN_GRACE_PERIODS,
    Deadlines,
    configured_period,
    period,
)
from workers.manager.dispatcher.host_probes import HostProbes
from workers.manager.dispatcher.leases import Leases
from workers.manager.dispatcher.mass_failure import MassFailure
from workers.manager.dispatcher.messages import (
    incremental_message,
    session_fields,
    session_message,
    tasks_message,
)
from workers.manager.dispatcher.node_loss_api import NodeLossApi
from workers.manager.dispatcher.orphans import Orphans
from workers.manager.dispatcher.report_sizes import check_description, truncate_status
from workers.manager.dispatcher.serving_clock import (
    POLL_SECONDS,
    DrainCalls,
    ServingClock,
    no_pending_calls,
)
from workers.manager.dispatcher.sessions import Feed, Feeds, NodeNotFoundError, Sessions
from workers.manager.dispatcher.status_updates import NodeReport, StatusUpdates

_BATCH_CHANGES: Final = 100
_BATCH_SECONDS: Final = 0.1
_BURST_SECONDS: Final = 10 * _BATCH_SECONDS
_EVENTS_PER_ITERATION: Final = 500
_UNKNOWN_MESSAGE: Final = 'Node moved to "unknown" state due to leadership change in cluster'
_State = api.NodeStatus.State
_RESTARTING: Final = NodeReport(_State.UNKNOWN, NodeCondition.RESTARTING.text())
_STATUS_BY_PHASE: Final = {
    None: NodeReport(_State.READY),
    shutdown.Phase.STOPPING: NodeReport(_State.DISCONNECTED, NodeCondition.SHUTTING_DOWN.text()),
    shutdown.Phase.STOPPED: NodeReport(_State.DOWN, NodeCondition.SHUT_DOWN.text()),
}

log = get_logger(__name__)


class DispatcherStoppedError(SwarmError):
    """This manager is not the leader, so the agent must reconnect to another one."""

    status = Status.ABORTED


class Dispatcher(dispatcher_pb2_grpc.DispatcherServicer):
    """The Dispatcher servicer, which accepts calls while `run` is running.

    `node_id` identifies this manager. `wildcard_port` is set if the manager listens on all
    addresses. Each agent is then sent the address that it connected to, which is known to work.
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
        self._wildcard_port = wildcard_port
        self._node_id = node_id
        self._store = store
        self._clock = clock
        self._rng = rng
        self._sessions = Sessions(clock, rng)
        self.vitals = self._sessions.vitals
        self._clones = clones.CloneDetector(self._sessions, self._wake, clock, rng)
        self.serving_clock = ServingClock(clock, drain_calls, self._stall_check_interval)
        """The clock for heartbeat deadlines. The caller must run it to detect stalls."""
        self._heartbeats = Deadlines(clock, self.serving_clock)
        self._limit = ConcurrencyLimit()
        self._orphans = Orphans(store, clock)
        self._updates = StatusUpdates(store, clock, rng, node_id)
        self._session_feeds = Feeds()
        self._disconnects = Disconnects(
            store, clock, self._sessions, self._session_feeds, self._updates
        )
        self._task_feeds = Feeds()
        self._running = asyncio.Event()
        self._leases = Leases(store, clock, self.serving_clock)
        self._dead_hosts: set[str] = set()
        self.probes = HostProbes(
            store, self._sessions, self._expire_now, own_id=node_id, clock=clock, rng=rng
        )
        """The detector of dead hosts. The caller must run it, also on followers."""
        self._mass_failure = MassFailure(store, self._sessions, self.probes.silent, clock)
        self.node_loss = NodeLossApi(
            store,
            self._leases,
            self.probes,
            check_running=self._check_running,
            record_heartbeat=self._record_heartbeat,
        )

    async def run(self) -> None:
        """Serve agents until cancelled, then close all streams and reject further calls."""
        kinds = (api.Task, api.Node, api.Cluster, api.Volume)
        selects = [Select(kind) for kind in kinds]
        try:
            async with self._store.watch(*selects) as watcher, asyncio.TaskGroup() as group:
                group.create_task(self._updates.run())
                await self._expect_nodes()
                group.create_task(self._orphans.run())
                group.create_task(self._leases.run())
                group.create_task(self._mass_failure.run())
                group.create_task(self._disconnects.run())
                group.create_task(self._expire())
                self._running.set()
                await self._watch(watcher)
        finally:
            self._running.clear()
            self._sessions.clear()
            self._heartbeats.clear()
            self._orphans.clear()
            self._dead_hosts.clear()
            self.probes.close_streams()
            self._wake_all()

    # RPC handlers

    async def Session(
        self, request: api.SessionRequest, context: Any
    ) -> AsyncIterator[api.SessionMessage]:
        """Register the node and stream its object, the managers, the keys and the root CA."""
        node_id, host = (
            get_caller(context).node_id,
            split_host_port(get_caller(context).remote_addr)[0],
        )
        if original := await self._clones.find_original(node_id, request.session_id, host):
            self._updates.report_node(node_id, NodeReport(_State.READY, clones.warning(host)))
            async for session_id in self._clones.reject(node_id, host, original):
                yield self._build_session_message(context, session_id)
        phase = shutdown.from_metadata(context.invocation_metadata())
        with self._disconnects.open_stream(node_id) as feed:
            session_id = await self._register(node_id, request, host, phase)
            while True:
                async with self._limit:
                    self._check_session(node_id, session_id)
                    feed.take(_BATCH_CHANGES)
                    message = self._build_session_message(context, session_id)
                yield message
                await feed.wait()

    async def Heartbeat(self, request: api.HeartbeatRequest, context: Any) -> api.HeartbeatResponse:
        """Record a heartbeat and return the period until the next one."""
        node_id = get_caller(context).node_id
        if clones.is_clone_session(request.session_id):
            return api.HeartbeatResponse(period=times.duration(DEFAULT_PERIOD_SECONDS))
        next_period = self._period()
        self._record_heartbeat(node_id, request.session_id, next_period)
        self._sessions.record_vitals(node_id, vitals.from_metadata(context.invocation_metadata()))
        if phase := shutdown.from_metadata(context.invocation_metadata()):
            await self._shut_down(node_id, phase)
        elif shutdown.announces_restart(context.invocation_metadata()):
            await self._expect_restart(node_id, request.session_id)
        return api.HeartbeatResponse(period=times.duration(next_period))

    async def Assignments(
        self, request: api.AssignmentsRequest, context: Any
    ) -> AsyncIterator[api.AssignmentsMessage]:
        """Stream the node's complete assignments, followed by incremental changes."""
        if clones.is_clone_session(request.session_id):
            async for message in self._clones.no_assignments():
                yield message
            return
        node_id = get_caller(context).node_id
        self._record_heartbeat(node_id, request.session_id)
        assignments = AssignmentSet(node_id, Guard("Dispatcher", self._store))
        sent_at = self._clock.monotonic()
        with self._task_feeds.open(node_id) as feed:
            async with self._limit:
                view = self._store.view()
                changes = assignments.update(view, assigned_ids(view, node_id))
            yield api.AssignmentsMessage(results_in="1", changes=changes)
            sequence = 1
            async for ids in self._iter_changes(feed, node_id, request.session_id, sent_at):
                async with self._limit:
                    view = self._store.view()
                    all_ids = {*assignments.ids, *assigned_ids(view, node_id)} if feed.lost else ()
                    feed.lost = False
                    changes = assignments.update(view, all_ids or ids)
                if changes:
                    yield incremental_message(changes, sequence)
                    sequence += 1

    async def Tasks(
        self, request: api.TasksRequest, context: Any
    ) -> AsyncIterator[api.TasksMessage]:
        """Stream the full task list on every change, for agents that predate Assignments."""
        node_id = get_caller(context).node_id
        self._record_heartbeat(node_id, request.session_id)
        sent_at = self._clock.monotonic()
        with self._task_feeds.open(node_id) as feed:
            yield tasks_message(self._store.view(), node_id)
            async for _ in self._iter_changes(feed, node_id, request.session_id, sent_at):
                feed.take(len(feed.changed))
                yield tasks_message(self._store.view(), node_id)

    async def UpdateTaskStatus(
        self, request: api.UpdateTaskStatusRequest, context: Any
    ) -> api.UpdateTaskStatusResponse:
        """Accept task statuses. A task of another node fails the whole request."""
        if clones.is_clone_session(request.session_id):
            return api.UpdateTaskStatusResponse()
        node_id = get_caller(context).node_id
        self._record_heartbeat(node_id, request.session_id)
        view = self._store.view()
        updates = []
        for update in request.updates:
            task = view.tasks.get(update.task_id)
            if task is not None and task.node_id != node_id:
                message = "cannot update a task not assigned this node"
                raise PermissionDeniedError(message)
            if task is not None and update.HasField("status"):
                updates.append(update)
        for update in updates:
            self._updates.report_task(update.task_id, truncate_status(update.status))
        return api.UpdateTaskStatusResponse()

    async def UpdateVolumeStatus(
        self, request: api.UpdateVolumeStatusRequest, context: Any
    ) -> api.UpdateVolumeStatusResponse:
        """Record the volumes that the node has unpublished."""
        node_id = get_caller(context).node_id
        self._record_heartbeat(node_id, request.session_id)
        for update in request.updates:
            if update.unpublished:
                self._updates.report_unpublished(update.id, node_id)
        return api.UpdateVolumeStatusResponse()

    # Sessions

    def _build_session_message(self, context: Any, session_id: str) -> api.SessionMessage:
        view, agent = self._store.view(), get_caller(context)
        return session_message(view, agent, session_id, self._node_id, self._wildcard_port)

    async def _register(
        self, node_id: str, request: api.SessionRequest, addr: str, phase: shutdown.Phase | None
    ) -> str:
        self._check_running()
        is_resuming = self._sessions.is_valid(node_id, request.session_id)
        if not is_resuming:
            self._sessions.count_attempt(node_id)
        description = request.description if request.HasField("description") else None
        if description is not None:
            check_description(description)
        report = replace(_STATUS_BY_PHASE[phase], addr=addr, description=description)
        if self._store.view().nodes.get(node_id) is None:
            raise NodeNotFoundError
        # Extend the deadline first, so that it cannot expire during the write.
        self._heartbeats.set(node_id, GRACE_PERIODS * self._period())
        self._orphans.cancel_timer(node_id)
        await self._updates.report_node(node_id, report).wait()
        self._check_running()
        if is_resuming:
            self._sessions.resume(node_id, addr)
            self._sessions.record_shutdown(node_id, phase)
            return request.session_id
        session_id = self._sessions.register(node_id, addr)
        self._sessions.record_shutdown(node_id, phase)
        self._wake(node_id)  # closes the streams of the previous session
        log.info("agent registered", extra=fields(node=node_id, addr=addr))
        if description is not None:
            self._warn_duplicate_hostname(node_id, description.hostname)
        return session_id

    def _warn_duplicate_hostname(self, node_id: str, hostname: str) -> None:
        """Warn about a duplicate hostname, which makes node.hostname constraints ambiguous."""
        matches = self._store.view().nodes.find(by.name(hostname)) if hostname else []
        others = [
            node.id for node in matches if node.id != node_id and node.status.state == _State.READY
        ]
        if others:
            details = fields(hostname=hostname, node=node_id, others=", ".join(others))
            log.warning(
                "two nodes have the same hostname: use node.id to distinguish them", extra=details
            )

    def _check_running(self) -> None:
        if not self._running.is_set():
            message = "dispatcher is stopped"
            raise DispatcherStoppedError(message)

    def _check_session(self, node_id: str, session_id: str) -> None:
        self._check_running()
        self._sessions.check(node_id, session_id)

    def _record_heartbeat(self, node_id: str, session_id: str, next_period: float = 0.0) -> None:
        """Extend the node's deadline after any call. Only Heartbeat passes `next_period`."""
        self._check_session(node_id, session_id)
        last_period = self._sessions.touch(node_id, next_period) or self._period()
        if self._sessions.expire_clones(node_id) and not self._sessions.shutdown_phase(node_id):
            self._updates.report_node(node_id, NodeReport(_State.READY))
        minimum = shutdown.RESTART_SECONDS if self._sessions.is_restarting(node_id) else 0.0
        self._heartbeats.set(node_id, max(minimum, GRACE_PERIODS * last_period))

    def _period(self) -> float:
        return period(self._cluster(), self._rng, self._clock.monotonic())

    def _stall_check_interval(self) -> float:
        """Let a single node sleep. A stall shorter than a period cannot make it miss a deadline."""
        is_alone = len(self._store.view().nodes) == 1
        return configured_period(self._cluster()) if is_alone else POLL_SECONDS

    def _cluster(self) -> api.Cluster:
        return next(iter(self._store.view().clusters.find()), api.Cluster())

    async def _iter_changes(
        self, feed: Feed, node_id: str, session_id: str, sent_at: float
    ) -> AsyncIterator[list[str]]:
        """Yield the IDs of changed tasks and volumes while the session is valid.

        The rate is limited to one batch per 100 changes or 100 ms. Idle time allows a short burst,
        so the few consecutive changes that restart a task are not delayed.
        """
        while True:
            await feed.wait()
            self._check_session(node_id, session_id)
            delay = sent_at + _BATCH_SECONDS - self._clock.monotonic()
            if delay > 0 and len(feed.changed) < _BATCH_CHANGES:
                await self._clock.sleep(delay)
                self._check_session(node_id, session_id)
            now = self._clock.monotonic()
            sent_at = min(now, max(sent_at + _BATCH_SECONDS, now - _BURST_SECONDS))
            yield feed.take(_BATCH_CHANGES)

    # Node lifecycle

    async def _expect_nodes(self) -> None:
        """Mark nodes as UNKNOWN until their agents register with this leader."""
        written = None
        for node in self._store.view().nodes.find():
            if node.status.state == _State.DOWN:
                self._orphans.start_timer(node.id)
                continue
            self._sessions.expect(node.id, node.status.addr)
            report = NodeReport(_State.UNKNOWN, _UNKNOWN_MESSAGE)
            seconds = UNKNOWN_GRACE_PERIODS * self._period()
            if NodeCondition.RESTARTING.holds(node.status):
                report, seconds = _RESTARTING, max(seconds, shutdown.RESTART_SECONDS)
            self._heartbeats.set(node.id, seconds)
            written = self._updates.report_node(node.id, report)
        if written is not None:
            await written.wait()

    async def _expect_restart(self, node_id: str, session_id: str) -> None:
        """Extend the deadline of a node that has tasks to keep. Probes still detect a dead host."""
        if any(map(tasks.is_assigned, self._store.view().tasks.find(by.node(node_id)))):
            self._sessions.record_restart(node_id)
            self._record_heartbeat(node_id, session_id)
            await self._updates.report_node(node_id, _RESTARTING).wait()

    async def _shut_down(self, node_id: str, phase: shutdown.Phase) -> None:
        """Store the phase, after the task statuses that the node has reported."""
        if self._sessions.shutdown_phase(node_id) is shutdown.Phase.STOPPED:
            phase = shutdown.Phase.STOPPED  # heartbeats can arrive out of order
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
                if TaskLabel.RUNS_ONCE.is_set(task):  # This shows that another task may run.
                    status.state = api.TaskState.REJECTED
                    status.err = tasks.engine_lost_message(task.id, "node")
                else:
                    tasks.mark_stopped_by_shutdown(status, task.id)
                self._updates.report_task(task.id, status)

    async def _expire(self) -> None:
        while True:
            expired = await self._heartbeats.next_due()
            await self._mass_failure.check(expired)
            for node_id in expired:
                if node_id not in self._heartbeats:  # otherwise it has called in the meantime
                    self._mark_down(node_id)
                self._dead_hosts.discard(node_id)

    def _expire_now(self, node_id: str) -> None:
        """Skip the rest of the deadline of a node whose host is known to be down."""
        if node_id in self._heartbeats:
            self._dead_hosts.add(node_id)
            self._heartbeats.set(node_id, 0.0)

    def _mark_down(self, node_id: str) -> None:
        registration = self._sessions.remove(node_id)
        if registration is None:
            return
        message = NodeCondition.MISSED_HEARTBEATS.text()
        if node_id in self._dead_hosts:
            message = NodeCondition.HOST_UNREACHABLE.text()
        elif not registration.session_id:
            message += ' for node in "unknown" state'
        if registration.shutdown:
            message = NodeCondition.SHUT_DOWN.text()
        else:
            log.warning("node is down", extra=fields(node=node_id, reason=message))
        self._updates.report_node(node_id, NodeReport(_State.DOWN, message))
        self._orphans.start_timer(node_id)
        self._wake(node_id)

    def _remove_node(self, node_id: str) -> None:
        """Close the session of a node that was removed from the cluster."""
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

    # The store watcher, shared by all sessions

    async def _watch(self, watcher: Watcher) -> None:
        while True:
            try:
                events = await watcher.next()
                for start in range(0, len(events), _EVENTS_PER_ITERATION):
                    for event in events[start : start + _EVENTS_PER_ITERATION]:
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
                self._remove_node(node.id)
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
