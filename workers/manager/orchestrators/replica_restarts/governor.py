"""The loop that opens, probes and closes circuit breakers.

Breaker state is stored in `tx.breakers`, and the rules are in `breaker_rules`. While a breaker is
open, `replacements` and `new_task` keep one task per slot waiting in desired state READY.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.rules.lifecycle import breakers
from swarmd.rules.lifecycle.task_restarts import max_delay
from swarmd.store import AnyChange, Created, Deleted, ReadTx, Select, Store, Updated, WriteTx, by
from workers.manager.common import slots
from workers.manager.common.loop import Change, TimedLoop
from workers.manager.common.placement import affinity
from workers.manager.orchestrators import event_filters
from workers.manager.orchestrators.replica_restarts import breaker_rules, replacements
from workers.manager.orchestrators.replica_restarts.breaker_rules import State, Streak

log = get_logger(__name__)
UPDATED: Final = "the service was updated"
RECOVERED: Final = "a task ran successfully"
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_RUNNING: Final = api.TaskState.RUNNING
_READY: Final = api.TaskState.READY
_BreakerEvent = breaker_rules.Event


@dataclass(frozen=True, slots=True)
class TaskSummary:
    """The current state of a service's tasks."""

    slot_count: int  # slots that have a task that should run
    oldest_seconds: float  # the longest uptime of any running task
    waiting: Sequence[api.Task]  # tasks in desired state READY, by start time


class RestartGovernor(TimedLoop):
    """The loop that manages one circuit breaker per service."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._streaks: dict[str, Streak] = {}
        self._dirty: dict[str, None] = {}
        self._probe_since: dict[str, float] = {}  # by service
        self._open: set[str] = set()  # services with an open breaker, as of the last event

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Task, where=self._is_relevant),
            Select(api.Service, actions={Updated, Deleted}, where=event_filters.is_service_change),
            Select(Breaker),
        )

    async def resync(self) -> None:
        tx = self.store.view()
        self._streaks.clear()
        for state in _FAILED:
            self._dirty.update(
                (task.service_id, None) for task in tx.tasks.find(by.task_state(state))
            )
        for service_id in self._dirty:
            with self.guard:
                self._rebuild_streak(tx, service_id)
        self._open = {breaker.id for breaker in tx.breakers.find() if breakers.is_open(breaker)}
        self._dirty.update(dict.fromkeys(self._open))

    def handle_event(self, event: AnyChange) -> None:
        obj = event.object
        if isinstance(obj, api.Task):
            self._dirty[obj.service_id] = None
            if _is_new_failure(event):
                self._record_failure(obj)
            return
        self._dirty[obj.id] = None  # a breaker has the same ID as its service
        is_open = isinstance(obj, Breaker) and breakers.is_open(obj)
        if is_open:
            self._open.add(obj.id)
        elif isinstance(obj, Breaker) or isinstance(event, Deleted):
            self._open.discard(obj.id)
            self._streaks.pop(obj.id, None)

    def _record_failure(self, task: api.Task) -> None:
        tx = self.store.view()
        service = tx.services.get(task.service_id)
        if service is None or not breaker_rules.counts_as_failure(task, service):
            return
        streak = self._streaks.get(service.id)
        if streak is None or streak.spec_version != service.spec_version.index:
            streak = self._streaks[service.id] = Streak(service.spec_version.index)
        breaker_rules.record_failure(streak, task, service)

    async def reconcile(self) -> None:
        now = self.clock.now()
        dirty, self._dirty = self._dirty, {}
        tx = self.store.view()
        changes: list[Change] = []
        for service_id in dict.fromkeys([*dirty, *self.take_due(now)]):
            self.deadlines.set(service_id, None)
            with self.guard:
                changes += self._evaluate(tx, service_id, now)
        if changes:
            await self.commit(changes)

    def _evaluate(self, tx: ReadTx, service_id: str, now: float) -> list[Change]:
        """Return the changes that a service's breaker needs, and schedule its next check."""
        service, breaker = tx.services.get(service_id), tx.breakers.get(service_id)
        if breaker is None or breaker.state != State.PROBING:
            self._probe_since.pop(service_id, None)
        if service is None:
            self._streaks.pop(service_id, None)
            return [partial(delete_breaker, service_id=service_id)] if breaker is not None else []
        if breaker is None or not breakers.is_open(breaker):
            return self._evaluate_closed(tx, service, now)
        # The breaker may close and be checked again before its event arrives.
        self._streaks.pop(service_id, None)
        if breaker.spec_version != service.spec_version.index or breaker_rules.is_exempt(service):
            return [_plan_close(breaker, UPDATED, now, _BreakerEvent.RESET)]
        if breaker.state == State.PROBING:
            return self._evaluate_probe(tx, service, breaker, now)
        return self._evaluate_open(tx, service, breaker, now)

    def _evaluate_closed(self, tx: ReadTx, service: api.Service, now: float) -> list[Change]:
        streak = self._streaks.get(service.id)
        current = streak is not None and streak.spec_version == service.spec_version.index
        if streak is None or not current or not streak.reached_threshold:
            return []
        if services.update_in_progress(service) or breaker_rules.is_exempt(service):
            return []
        replicas = service.spec.replicated.replicas  # 0 for a global service
        if len(streak.slots) < breaker_rules.min_failing_slots(replicas):
            return []  # the common case; avoids scanning the service's tasks
        summary = summarize_tasks(tx, service, now)
        if not streak.should_trip(summary.slot_count, summary.oldest_seconds):
            return []
        details = fields(service=service.id, failures=streak.count, reason=streak.signature)
        log.warning("circuit breaker opened: tasks keep failing with the same error", extra=details)
        return [partial(trip, breaker=self._build_breaker(service, streak, now))]

    def _build_breaker(self, service: api.Service, streak: Streak, now: float) -> Breaker:
        return Breaker(
            id=service.id,
            state=breaker_rules.next_state(State.CLOSED, _BreakerEvent.TRIPPED),
            spec_version=streak.spec_version,
            reason=streak.signature,
            failures=streak.count,
            slots=len(streak.slots),
            nodes=len(streak.nodes - {""}),
            times_opened=1,
            opened_at=times.timestamp(now),
            next_at=times.timestamp(now + breaker_rules.hold_seconds(service, 1, self.rng)),
            proof_seconds=streak.proof_seconds,
        )

    def _evaluate_open(
        self, tx: ReadTx, service: api.Service, breaker: Breaker, now: float
    ) -> list[Change]:
        held_until = times.seconds(breaker.next_at)
        if now < held_until <= now + max_delay(service):  # otherwise expired, or clock set back
            self.deadlines.set(breaker.id, held_until)
            return []
        summary = summarize_tasks(tx, service, now)
        if summary.oldest_seconds >= breaker.proof_seconds:
            return [_plan_close(breaker, RECOVERED, now, _BreakerEvent.RECOVERED)]
        placed = (task for task in summary.waiting if not _needs_node(tx, task))
        free = (task for task in placed if replacements.slot_is_free(tx, service, task))
        first = next(free, None)
        if first is None:
            # No task can be probed yet. Poll, because a task that keeps running emits no event.
            self.deadlines.set(breaker.id, now + breaker.proof_seconds)
            return []
        due, delay = tasks.start_time(first), TaskLabel.RESTART_DELAY.read(first)
        if now < due <= now + delay + max_delay(service):
            self.deadlines.set(breaker.id, due)
            return []
        log.info("circuit breaker is starting a probe task", extra=fields(service=breaker.id))
        return [partial(probe, breaker=breaker, task_id=first.id, now=now)]

    def _evaluate_probe(
        self, tx: ReadTx, service: api.Service, breaker: Breaker, now: float
    ) -> list[Change]:
        task = tx.tasks.get(breaker.probe_task_id)
        if task is not None and task.status.state == api.TaskState.COMPLETE:
            return [_plan_close(breaker, RECOVERED, now, _BreakerEvent.RECOVERED)]
        failed = task is not None and task.status.state in _FAILED
        if task is None or failed or not tasks.is_wanted(task) or _needs_node(tx, task):
            # A probe that was stopped by a node drain or a user is inconclusive: retry at once.
            times_opened = breaker.times_opened + failed
            hold = breaker_rules.hold_seconds(service, times_opened, self.rng) if failed else 0.0
            return [partial(reopen, breaker=breaker, times_opened=times_opened, at=now + hold)]
        if not tasks.is_running(task):
            return []
        # If the clock was set back, the start of the probe lies in the future.
        since = min(self._probe_since.get(breaker.id, tasks.since(task)), now)
        self._probe_since[breaker.id] = since
        proven_at = since + breaker.proof_seconds
        if proven_at <= now:
            return [_plan_close(breaker, RECOVERED, now, _BreakerEvent.RECOVERED)]
        self.deadlines.set(breaker.id, proven_at)
        return []

    def _rebuild_streak(self, tx: ReadTx, service_id: str) -> None:
        service = tx.services.get(service_id)
        if service is not None:
            history = tx.tasks.find(by.service(service_id))
            self._streaks[service_id] = breaker_rules.rebuild_streak(service, history)

    def _is_relevant(self, event: Any) -> bool:
        """Return whether a task failed or belongs to a service with an open breaker."""
        return _is_new_failure(event) or event.object.service_id in self._open


def _needs_node(tx: ReadTx, task: api.Task) -> bool:
    """Return whether the task is unscheduled, or pinned to a node that is down."""
    return task.status.state < api.TaskState.ASSIGNED or bool(affinity.wait_message(tx, task))


def _is_new_failure(event: Any) -> bool:
    state = event.object.status.state
    has_changed = isinstance(event, Updated) and event.old.status.state != state
    return state in _FAILED and (has_changed or isinstance(event, Created))


def summarize_tasks(tx: ReadTx, service: api.Service, now: float) -> TaskSummary:
    """Summarize a service's tasks in one pass."""
    slot_keys, oldest, waiting = set[slots.Key](), 0.0, list[api.Task]()
    for task in tx.tasks.find(by.service(service.id)):
        if not tasks.is_wanted(task):
            continue
        slot_keys.add(slots.key(service, task))
        if task.status.state == _RUNNING:
            oldest = max(oldest, now - tasks.since(task))
        elif task.desired_state == _READY:
            waiting.append(task)
    waiting.sort(key=tasks.start_time)
    return TaskSummary(len(slot_keys), oldest, waiting)


def trip(tx: WriteTx, breaker: Breaker) -> Breaker | None:
    """Open a breaker, unless it is already open or the service has changed."""
    service, old = tx.services.get(breaker.id), tx.breakers.get(breaker.id)
    if service is None or service.spec_version.index != breaker.spec_version:
        return None
    if old is None:
        return tx.breakers.create(breaker)
    if breakers.is_open(old):
        return None
    breaker.meta.CopyFrom(old.meta)
    return tx.breakers.update(breaker)


def probe(tx: WriteTx, breaker: Breaker, task_id: str, now: float) -> Breaker | None:
    """Start one task as a probe."""
    updated = _copy_if_unchanged(tx, breaker)
    if updated is None or replacements.start(tx, task_id, now) is None:
        return None
    updated.state = breaker_rules.next_state(updated.state, _BreakerEvent.HOLD_EXPIRED)
    updated.probe_task_id = task_id
    return tx.breakers.update(updated)


def reopen(tx: WriteTx, breaker: Breaker, times_opened: int, at: float) -> Breaker | None:
    """Reopen a breaker after an unsuccessful probe, until the time `at`."""
    updated = _copy_if_unchanged(tx, breaker)
    if updated is None:
        return None
    updated.state = breaker_rules.next_state(updated.state, _BreakerEvent.PROBE_FAILED)
    updated.probe_task_id = ""
    updated.failures += times_opened - updated.times_opened
    updated.times_opened = times_opened
    updated.next_at.CopyFrom(times.timestamp(at))
    return tx.breakers.update(updated)


def close(tx: WriteTx, breaker: Breaker, reason: str, event: breaker_rules.Event) -> Breaker | None:
    """Close a breaker and record the reason."""
    updated = _copy_if_unchanged(tx, breaker)
    if updated is None:
        return None
    updated.state = breaker_rules.next_state(updated.state, event)
    updated.reason = reason
    updated.probe_task_id = ""
    return tx.breakers.update(updated)


def delete_breaker(tx: WriteTx, service_id: str) -> None:
    """Delete the breaker of a service that was removed."""
    if tx.breakers.get(service_id) is not None and tx.services.get(service_id) is None:
        tx.breakers.delete(service_id)


def _plan_close(breaker: Breaker, reason: str, now: float, event: breaker_rules.Event) -> Change:
    held = round(now - times.seconds(breaker.opened_at), 1)
    details = fields(service=breaker.id, reason=reason, held_seconds=held)
    log.info("circuit breaker closed", extra=details)
    return partial(close, breaker=breaker, reason=reason, event=event)


def _copy_if_unchanged(tx: WriteTx, breaker: Breaker) -> Breaker | None:
    """Return a mutable copy of the breaker, or None if it changed since it was evaluated."""
    stored = tx.breakers.get(breaker.id)
    if stored is None or stored.meta.version.index != breaker.meta.version.index:
        return None
    return tx.breakers.copy(breaker.id)
