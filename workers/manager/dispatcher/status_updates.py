"""Batched writes of agent reports. Reports are written immediately if the store is idle."""

import asyncio
import copy
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import conditions, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, TooLargeError
from swarmd.rules.lifecycle import node_loss, task_restarts
from swarmd.rules.replicas import _observations
from swarmd.store import Store, WriteTx
from workers.manager.common.guard import Guard, SkippedError
from workers.manager.common.placement import affinity, data_homes, exclusive
from workers.manager.dispatcher import renames
from workers.manager.dispatcher.report_content import clean_description, clean_status

_MAX_PAUSE_SECONDS: Final = 0.1
_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 5.0
_COMPLETE: Final = api.TaskState.COMPLETE
_STATES: Final = frozenset(api.TaskState.values())
_VolumeState = api.VolumePublishStatus.State

log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class NodeReport:
    """A node status update. A description of None keeps the stored one."""

    state: api.NodeStatus.State.ValueType
    message: str = ""
    addr: str = ""  # "" keeps the stored address
    description: api.NodeDescription | None = None


@dataclass(slots=True)
class _Batch:
    """Reports that are written together."""

    tasks: dict[str, api.TaskStatus] = field(default_factory=dict)
    nodes: dict[str, NodeReport] = field(default_factory=dict)
    unpublished: dict[tuple[str, str], None] = field(default_factory=dict)  # volume and node
    written: asyncio.Event = field(default_factory=asyncio.Event)


class StatusUpdates:
    """A write queue that holds the latest report for each task, node and volume.

    `manager_id` is recorded in the `applied_by` field of task statuses.
    """

    def __init__(self, store: Store, clock: Clock, rng: Random, manager_id: str) -> None:
        self._store = store
        self._clock = clock
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._manager_id = manager_id
        self._guard = Guard("Dispatcher", store)
        self._batch = _Batch()
        self._reported = asyncio.Event()

    def report_task(self, task_id: str, status: api.TaskStatus) -> None:
        """Queue a task status, unless a later state is already queued."""
        pending = self._batch.tasks.get(task_id)
        if status.state in _STATES and (pending is None or pending.state <= status.state):
            self._batch.tasks[task_id] = clean_status(status, self._clock.now())
            self._reported.set()

    def report_node(self, node_id: str, report: NodeReport) -> asyncio.Event:
        """Queue a node report and return an event that is set after the write attempt.

        The event is also set if the writer stops, or if the write fails and will be retried.
        """
        pending = self._batch.nodes.get(node_id)
        if report.description is not None:
            report = replace(report, description=clean_description(node_id, report.description))
        elif pending is not None:
            # Keep the description of a node that went down right after registering.
            report = NodeReport(report.state, report.message, report.addr, pending.description)
        self._batch.nodes[node_id] = report
        self._reported.set()
        return self._batch.written

    def report_unpublished(self, volume_id: str, node_id: str) -> None:
        """Queue a report that the node has unpublished the volume."""
        if self._store.view().volumes.get(volume_id) is not None:
            self._batch.unpublished[volume_id, node_id] = None
            self._reported.set()

    async def flush(self) -> None:
        """Wait until everything reported so far has been written."""
        self._reported.set()
        await self._batch.written.wait()

    async def run(self) -> None:
        """Write reports until cancelled.

        The pause after a write matches its duration, so batches only grow under load. Failed writes
        are retried, because agents do not resend acknowledged reports. Reports that are too large
        for the store are dropped.
        """
        try:
            while True:
                await self._reported.wait()
                start = self._clock.monotonic()
                if await self._write():
                    self._backoff.reset()
                    pause = min(self._clock.monotonic() - start, _MAX_PAUSE_SECONDS)
                else:
                    pause = self._backoff.next()
                await self._clock.sleep(pause)
        finally:
            self._batch.written.set()
            self._batch = _Batch()

    async def _write(self) -> bool:
        """Write the current batch. Returns False if it must be retried."""
        self._reported.clear()
        batch, self._batch = self._batch, _Batch()
        try:
            results = await self._guard.batch(list(self._changes(batch)))
        finally:
            batch.written.set()
        errors = [result for result in results if isinstance(result, SwarmError)]
        for error in errors:
            if isinstance(error, TooLargeError):
                log.warning("dropped a task status report", extra=fields(reason=error))
        errors = [error for error in errors if not isinstance(error, TooLargeError | SkippedError)]
        if errors:
            details = fields(reports=len(errors), reason=errors[0])
            log.warning("failed to store task statuses; retrying", extra=details)
            self._requeue(batch)
        return not errors

    def _requeue(self, batch: _Batch) -> None:
        """Merge a failed batch into the queue. Newer reports win, and rewrites are harmless."""
        pending = self._batch
        pending.tasks = batch.tasks | {
            task_id: status
            for task_id, status in pending.tasks.items()
            if task_id not in batch.tasks or batch.tasks[task_id].state <= status.state
        }
        for node_id, report in batch.nodes.items():
            newer = pending.nodes.get(node_id, report)
            description = newer.description or report.description
            pending.nodes[node_id] = replace(newer, description=description)
        pending.unpublished |= batch.unpublished
        self._reported.set()

    def _changes(self, batch: _Batch) -> Iterator[Callable[[WriteTx], None]]:
        now = self._clock.now()
        # Tasks first: once a node is down, its tasks are replaced according to their last status.
        for task_id, status in batch.tasks.items():
            yield _task_change(task_id, status, self._manager_id, now)
        for node_id, report in batch.nodes.items():
            yield _node_change(node_id, report)
        for volume_id, node_id in batch.unpublished:
            yield _volume_change(volume_id, node_id)


def apply_status(task: api.Task, status: api.TaskStatus, manager_id: str, now: float) -> bool:
    """Apply a status to a mutable copy of a task, and return whether it changed."""
    before = task.status
    after = api.TaskStatus()
    after.CopyFrom(status)
    if tasks.reports_shutdown(after):  # reported as a failure for the sake of Docker's managers
        after.state, after.err = api.TaskState.SHUTDOWN, ""
    # A node that boots without a manager runs such a task again, and reports the new result.
    is_boot_result = TaskLabel.AWAITS_BOOT.read(task) and after.state > api.TaskState.RUNNING
    node_loss.mark_unknown_outcome(task, after)
    is_late_success = after.state == _COMPLETE and node_loss.is_unresolved_migration(task)
    count = conditions.local_restarts(after)
    if after.state < before.state == api.TaskState.RUNNING and count > conditions.local_restarts(
        before
    ):
        after.CopyFrom(before)  # the agent is starting it again, which an update has to know
        conditions.set_local_restarts(after, count)
        del after.local_exits[:]
        after.local_exits.extend(status.local_exits)
    if before.state > after.state and not (is_boot_result or is_late_success):
        return False  # the report is outdated, since states only advance
    after.applied_by = before.applied_by
    after.applied_at.CopyFrom(before.applied_at)
    if not before.HasField("applied_at"):
        after.ClearField("applied_at")
    known = copy.deepcopy(before)
    _observations.merge(before, after)
    _observations.merge(after, before)
    if after == before:
        return before != known  # That is no change of state, so the task keeps its times.
    after.applied_by = manager_id
    # The time of a start or failure must survive the later reports of the same stop.
    is_same_stop = before.state == after.state and (
        TaskCondition.TERMINATING.holds(after) or (tasks.is_terminal(task) and not is_boot_result)
    )
    is_before_boot = TaskCondition.BEFORE_BOOT.holds(after) and tasks.is_terminal(task)
    if not (is_before_boot or (is_same_stop and before.HasField("applied_at"))):
        after.applied_at.CopyFrom(times.timestamp(now))
    task_restarts.record_uptime(task, after)
    task.status.CopyFrom(after)
    return True


def is_applied(node: api.Node, report: NodeReport) -> bool:
    """Return whether the node already matches the report."""
    same_addr = report.addr in ("", node.status.addr)
    same_description = report.description is None or report.description == node.description
    current = (node.status.state, node.status.message)
    return current == (report.state, report.message) and same_addr and same_description


def _task_change(
    task_id: str, status: api.TaskStatus, manager_id: str, now: float
) -> Callable[[WriteTx], None]:
    def change(tx: WriteTx) -> None:
        if tx.tasks.get(task_id) is None:
            return  # the task was deleted
        task = tx.tasks.copy(task_id)
        if apply_status(task, status, manager_id, now):
            data_homes.explain_refusal(tx, task)
            # Decided here so that every watcher of this change treats the rejection alike.
            if tasks.is_wanted_job(task) and affinity.can_skip_node(tx, task):
                TaskLabel.SKIPPED.write(task, True)
            tx.tasks.update(task)
            has_ended = tasks.is_terminal(task) and TaskLabel.EXCLUSIVE.is_set(task)
            if has_ended and (lease_id := exclusive.held_lease(tx, task)):
                tx.leases.delete(lease_id)

    return change


def _node_change(node_id: str, report: NodeReport) -> Callable[[WriteTx], None]:
    def change(tx: WriteTx) -> None:
        current = tx.nodes.get(node_id)
        if current is None or is_applied(current, report):
            return
        node = tx.nodes.copy(node_id)
        node.status.state, node.status.message = report.state, report.message
        node.status.addr = report.addr or node.status.addr
        if report.description is not None:
            renames.record(tx, node, report.description.hostname)
            node.description.CopyFrom(report.description)
        tx.nodes.update(node)

    return change


def _volume_change(volume_id: str, node_id: str) -> Callable[[WriteTx], None]:
    def change(tx: WriteTx) -> None:
        if tx.volumes.get(volume_id) is None:
            return
        volume = tx.volumes.copy(volume_id)
        for status in volume.publish_status:
            # In any other state, the report is left over from an earlier unpublish request.
            if status.node_id == node_id and status.state == _VolumeState.PENDING_NODE_UNPUBLISH:
                status.state, status.message = _VolumeState.PENDING_UNPUBLISH, ""
                tx.volumes.update(volume)
                return

    return change
