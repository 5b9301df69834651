"""Task restarts and delayed starts.

A replacement is created immediately in desired state READY. It is scheduled and prepared while it
waits for the restart delay to pass and for the previous task to stop.

In an update, the old task is stopped only after the new one is prepared. The opposite order would
be slightly faster, but a missing file would then take a working program down.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import conditions, nodes, services, tasks
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.task_labels import TaskLabel
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import breakers
from swarmd.rules.lifecycle.task_restarts import max_delay
from swarmd.rules.networking import domains
from swarmd.rules.replicas.releases import has_release
from swarmd.rules.scheduling import pairs
from swarmd.store import (
    AnyChange,
    Deleted,
    ReadTx,
    Select,
    Store,
    Updated,
    WriteTx,
    by,
    get_cluster,
)
from workers.manager.common import slots
from workers.manager.common.loop import Change, TimedLoop
from workers.manager.common.placement import affinity, exclusive, hosts
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.orchestrators import new_task, recovery, start_order, update_plan, versions
from workers.manager.orchestrators.replica_restarts import restart_policy
from workers.manager.orchestrators.versions import Purpose

STOP_TIMEOUT_SECONDS: Final = 60.0  # how long to wait for an old task after its grace period
_READY: Final = api.TaskState.READY


def shut_down(tx: WriteTx, task_id: str, successor_id: str = "") -> api.Task | None:
    """Set a task's desired state to SHUTDOWN. Return None if it is missing or already stopping.

    The journal names the successor, if it was created in an earlier transaction.
    """
    task = tx.tasks.get(task_id)
    if task is None or not tasks.is_wanted_job(task):
        return None
    updated = tx.tasks.copy(task_id)
    exclusive.release_if_waiting(updated)
    updated.desired_state = api.TaskState.SHUTDOWN
    return tx.tasks.update(updated, reason=successor_id)


def replace(tx: WriteTx, task: api.Task, service: api.Service, now: float, rng: Random) -> None:
    """Shut down a task that has ended, and create its replacement."""
    is_update = tasks.was_skipped(task) and new_task.belongs_to_update(task, service)
    purpose = Purpose.UPDATE if is_update else Purpose.RESTART
    replacement = build_replacement(tx, task, service, now, rng, purpose=purpose)
    details = restart_policy.next_restart(task, replacement, tx.nodes.get(task.node_id), rng)
    breaker = tx.breakers.get(service.id)
    hold_reason = breaker.reason if breaker and breakers.suspends(breaker, service) else ""
    retire(tx, task, details, hold_reason)
    if is_update:
        new_task.mark_update(replacement, service)
    if (old := _still_to_replace(tx, task)) is not None:
        TaskLabel.REPLACES.write(replacement, old.id)
        replacement.desired_state = _READY
    else:
        _stop_outdated_peers(tx, task, service)
    restart_policy.mark(replacement, details)
    if (
        details.delay_seconds
        or hold_reason
        or start_order.holds_slot(tx, task)
        or stopping_tasks(tx, service, replacement)
    ):
        replacement.desired_state = _READY
    new_task.put(tx, replacement, service)


def _stop_outdated_peers(tx: WriteTx, task: api.Task, service: api.Service) -> None:
    """Stop the tasks that a start-first update left in the slot, if the order has changed since."""
    peers = [] if services.is_job(service) else slots.desired(slots.of(tx, service, task))
    if peers and not update_plan.starts_first(service, peers):
        for peer in peers:
            if is_dirty(service, peer, tx.nodes.get(peer.node_id)):
                shut_down(tx, peer.id)


def _still_to_replace(tx: ReadTx, task: api.Task) -> api.Task | None:
    """Return the task that keeps running until this one is prepared, if any."""
    old = tx.tasks.get(TaskLabel.REPLACES.read(task))
    return old if old is not None and tasks.is_wanted(old) and not tasks.is_terminal(old) else None


def _stop_replaced(tx: WriteTx, task_id: str) -> None:
    """Stop the old task now that this one is prepared, unless the service changed again."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or task.desired_state != _READY:
        return
    old = _still_to_replace(tx, task)
    if old is not None and not is_dirty(service, task, tx.nodes.get(task.node_id)):
        shut_down(tx, old.id, task.id)


def _cannot_start(tx: ReadTx, task: api.Task) -> bool:
    """Return whether a waiting task will be replaced as soon as it stops waiting."""
    return recovery.needs_restart(tx, task) and not affinity.wait_message(tx, task)


def retire(
    tx: WriteTx,
    task: api.Task,
    details: restart_policy.Restart | None = None,
    hold_reason: str = "",
) -> None:
    """Shut down a task that no longer waits for its node, and describe its restart, if any."""
    old = tx.tasks.copy(task.id)
    exclusive.release_if_waiting(old)
    old.desired_state = api.TaskState.SHUTDOWN
    if conditions.waits_for_node(old.status):
        old.status.err = ""
    if details is not None:
        # Annotate the old task too, because the new task's status is soon overwritten.
        restart_policy.annotate_status(old, details, hold_reason)
    tx.tasks.update(old)


def build_replacement(
    tx: ReadTx, task: api.Task, service: api.Service, now: float, rng: Random, *, purpose: Purpose
) -> api.Task:
    """Build the next task for the given task's slot."""
    replacement = new_task.template(service, get_cluster(tx), now)
    node_id = task.node_id if services.is_per_node(service) else ""
    if node_id and not hosts.serves(tx, service, node := tx.nodes.get(node_id)):
        node_id = pairs.partner_id(node)
    replacement = new_task.from_template(
        replacement, ids.new_id(rng), slot=task.slot, node_id=node_id
    )
    new_task.inherit(versions.Situation(tx, service, replacement, purpose, task))
    return replacement


class DelayedStarts(TimedLoop):
    """The loop that starts READY tasks once their delay has passed and their slot is free."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._to_check: set[str] = set()
        self._blocked_until: dict[str, float] = {}  # deadlines for old tasks to stop, by new task
        self._dependents: defaultdict[str, set[str]] = defaultdict(set)  # tasks by dependency
        self._successors: defaultdict[str, set[str]] = defaultdict(set)  # tasks by older task
        self._prepared: list[str] = []

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Task, where=self._is_relevant),
            Select(api.Node, actions={Updated, Deleted}, where=self._is_lost),
            Select(Breaker, actions={Updated, Deleted}),
            Select(api.Service, actions={Updated, Deleted}, where=self._affects_waiting_tasks),
        )

    async def resync(self) -> None:
        self._blocked_until.clear()
        self._dependents.clear()
        self._successors.clear()
        self._to_check = {
            task.id for task in self.store.view().tasks.find(by.desired_state(_READY))
        }

    def handle_event(self, event: AnyChange) -> None:
        if isinstance(event.object, Breaker):
            self._to_check.update(_ready_task_ids(self.store.view(), event.object.id))
        elif isinstance(event.object, api.Node):
            self._to_check.update(*self._successors.values(), *self._dependents.values())
        elif isinstance(event.object, api.Service):
            self._to_check.update(self._dependents.pop(event.object.spec.annotations.name, ()))
            self._to_check.update(_ready_task_ids(self.store.view(), event.object.id))
        else:
            self._handle_task(event.object)

    def _handle_task(self, task: api.Task) -> None:
        self._to_check.update(self._dependents.pop(task.service_annotations.name, ()))
        self._to_check.update(self._successors.pop(task.id, ()))
        if task.desired_state == _READY:
            self._to_check.add(task.id)

    async def reconcile(self) -> None:
        now = self.clock.now()
        self._to_check.update(self.take_due(now))
        if self.clock_jump:
            self._blocked_until.clear()
        checked, self._to_check = self._to_check, set()
        is_due = partial(self._is_due, now=now)
        due = [task_id for task_id in sorted(checked) if self.guard.test(is_due, task_id)]
        prepared, self._prepared = self._prepared, []
        changes: list[Change] = [partial(_stop_replaced, task_id=task_id) for task_id in prepared]
        changes += [partial(start_unless_held, task_id=task_id, now=now) for task_id in due]
        results = (await self.commit(changes))[len(prepared) :] if changes else []
        if held := [key for key, result in zip(due, results, strict=True) if result is None]:
            self._to_check.update(held)  # to find out what they wait for now
            self.wake()

    def _is_relevant(self, event: Any) -> bool:
        task: api.Task = event.object
        if task.service_annotations.name in self._dependents or task.id in self._successors:
            return True
        if task.desired_state != _READY:
            return False
        is_new = not (isinstance(event, Updated) and event.old.desired_state == _READY)
        return is_new or task.status.state >= _READY

    def _affects_waiting_tasks(self, event: Any) -> bool:
        """Return whether others wait for the service, or its own waiting tasks are affected."""
        if event.object.spec.annotations.name in self._dependents:
            return True
        return isinstance(event, Updated) and event.object.spec != event.old.spec

    def _is_lost(self, event: Any) -> bool:
        return isinstance(event, Deleted) or not nodes.can_keep_tasks(event.object)

    def _is_due(self, task_id: str, now: float) -> bool:
        tx = self.store.view()
        task = tx.tasks.get(task_id)
        service = tx.services.get(task.service_id) if task is not None else None
        if task is None or service is None or task.desired_state != _READY:
            self._blocked_until.pop(task_id, None)
            return False
        if breakers.suspends(tx.breakers.get(service.id), service):
            return False  # rechecked when the breaker changes
        if unmet := _awaited_dependencies(tx, service, task):
            for name in unmet:
                self._dependents[name].add(task_id)
            return False  # rechecked when a dependency changes
        # Cap the wait at the restart delay, in case this leader's clock is behind the last one's.
        # If the clock was set back by more than any possible delay, do not wait at all.
        delay, remaining = (
            TaskLabel.RESTART_DELAY.read(task),
            tasks.start_time(task) - now,
        )
        wait_seconds = min(remaining, delay)
        if wait_seconds > 0 and remaining <= delay + max_delay(service):
            self.deadlines.set(task_id, now + wait_seconds)
            return False
        return self._slot_is_free(tx, service, task, now)

    def _slot_is_free(self, tx: ReadTx, service: api.Service, task: api.Task, now: float) -> bool:
        old = _still_to_replace(tx, task)
        if old is not None and not _cannot_start(tx, task):
            self._successors[old.id].add(task.id)
            if task.status.state >= _READY:
                self._prepared.append(task.id)
            return False
        stopping = stopping_tasks(tx, service, task)
        is_exclusive = any(exclusive.may_be_running(tx, other) for other in stopping)
        if not stopping or (not is_exclusive and self._stop_timed_out(task, stopping, now)):
            self._blocked_until.pop(task.id, None)
            return True
        for other in stopping:
            self._successors[other.id].add(task.id)
        self.deadlines.set(task.id, None if is_exclusive else self._blocked_until[task.id])
        return False

    def _stop_timed_out(self, task: api.Task, stopping: Iterable[api.Task], now: float) -> bool:
        if task.id not in self._blocked_until:
            grace = max(domains.stop_seconds(other) for other in stopping)
            self._blocked_until[task.id] = now + grace + STOP_TIMEOUT_SECONDS
        return self._blocked_until[task.id] <= now


def _ready_task_ids(tx: ReadTx, service_id: str) -> list[str]:
    ready = tx.tasks.find(by.all_of(by.desired_state(_READY), by.service(service_id)))
    return [task.id for task in ready]


def slot_is_free(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    """Return whether every task that this one replaces has stopped."""
    return _still_to_replace(tx, task) is None and not stopping_tasks(tx, service, task)


def stopping_tasks(tx: ReadTx, service: api.Service, task: api.Task) -> list[api.Task]:
    """Return the earlier tasks in this task's slot that have not stopped yet.

    Tasks that should still run are excluded, because a start-first update stops them later. A job
    waits for its earlier runs only if it is scheduled or exclusive. Open connections can hold an
    old task for long, so a task that may run next to it does not wait.
    """
    return start_order.removed_predecessors(tx, service, task) + [
        other
        for other in slots.of(tx, service, task)
        if other.id != task.id
        and (
            exclusive.may_be_running(tx, other)
            or (
                not tasks.is_wanted_job(other)
                and (other.job_iteration == task.job_iteration or runs.is_scheduled(service))
                and start_order.may_be_running(tx, other)
                and not _drains_beside(service, task, other)
            )
        )
    ]


def _drains_beside(service: api.Service, task: api.Task, old: api.Task) -> bool:
    is_current = has_release(task, service.spec)  # The order of a later release is not its own.
    may_overlap = is_current and update_plan.starts_first(service, [task, old])
    return may_overlap and domains.request_seconds(old) > 0


def _awaited_dependencies(tx: ReadTx, service: api.Service, task: api.Task) -> list[str]:
    resumes_elsewhere = TaskLabel.START_REASON.is_set(task) and _cannot_start(tx, task)
    return [] if resumes_elsewhere else start_order.blocking_dependencies(tx, service, task)


def start_unless_held(tx: WriteTx, task_id: str, now: float) -> api.Task | None:
    """Start a task, unless its circuit breaker or a dependency has changed in the meantime."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if service is not None and breakers.suspends(tx.breakers.get(service.id), service):
        return None  # rechecked when the breaker changes
    if task is not None and service is not None and _awaited_dependencies(tx, service, task):
        return None
    return start(tx, task_id, now)


def start(tx: WriteTx, task_id: str, now: float) -> api.Task | None:
    """Allow a READY task to start. Return None if it is no longer waiting."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or task.desired_state != _READY:
        return None
    updated = tx.tasks.copy(task_id)
    if task.status.state == api.TaskState.ORPHANED:
        exclusive.release_if_waiting(updated)
    updated.desired_state = new_task.target_state(service)
    restart_policy.mark_held(updated, now)
    return tx.tasks.update(updated)
