"""Holds services whose tasks die everywhere in the same way, and lets them go again.

What it holds stands in the store (`tx.breakers`), and so does what it judges by: the tasks. The
rules are in restart_breaker.py; restarts.py and new_task.py see to it that a held service's tasks
wait in desired state READY, one in each slot.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import breakers, services, tasks, times
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.restarts import MAX_BACKOFF_SECONDS
from swarmd.clock import Clock
from swarmd.logs import fields, get_logger
from swarmd.store import Created, Deleted, Event, ReadTx, Select, Store, Updated, WriteTx, by
from workers.manager.orchestrators import event_filters, restart_breaker, restart_policy, restarts
from workers.manager.orchestrators.loop import Change, TimedLoop
from workers.manager.orchestrators.restart_breaker import State, Streak
from workers.manager.placement import affinity

log = get_logger(__name__)
UPDATED: Final = "the service was updated"
RECOVERED: Final = "a task ran well"
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_RUNNING: Final = api.TaskState.RUNNING
_READY: Final = api.TaskState.READY
_Move = restart_breaker.Event


@dataclass(frozen=True, slots=True)
class TaskSummary:
    """What a service's tasks look like now."""

    slot_count: int  # the number of slots with a task that is to run
    oldest_seconds: float  # for how long one of them runs at least
    waiting: Sequence[api.Task]  # those in desired state READY, the first one due first


class RestartGovernor(TimedLoop):
    """One breaker a service, opened, probed and closed."""

    def __init__(self, store: Store, clock: Clock, random: Random) -> None:
        super().__init__(store, clock, random)
        self._streaks: dict[str, Streak] = {}
        self._touched: dict[str, None] = {}
        self._wake_at: dict[str, float] = {}
        self._probe_since: dict[str, float] = {}  # by service
        self._open: set[str] = set()  # held services, by the events seen so far

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Task, where=self._matters),
            Select(api.Service, actions={Updated, Deleted}, where=event_filters.is_service_change),
            Select(Breaker),
        )

    async def resync(self) -> None:
        tx = self.store.view()
        self._streaks.clear()
        for state in _FAILED:
            self._touched.update(
                (one.service_id, None) for one in tx.tasks.find(by.task_state(state))
            )
        for service_id in self._touched:
            self._streak(tx, service_id)
        self._open = {breaker.id for breaker in tx.breakers.find() if breakers.is_open(breaker)}
        self._touched.update(dict.fromkeys(self._open))

    def handle_event(self, event: Event) -> None:
        if not isinstance(event, Created | Updated | Deleted):
            return
        one = event.object
        if isinstance(one, api.Task):
            self._touched[one.service_id] = None
            self._note_task(one)
            return
        self._touched[one.id] = None  # … and all of its tasks are looked at, if it is held
        is_open = isinstance(one, Breaker) and breakers.is_open(one)
        if is_open:
            self._open.add(one.id)
        elif isinstance(one, Breaker) or isinstance(event, Deleted):
            self._open.discard(one.id)
            self._streaks.pop(one.id, None)

    def _note_task(self, task: api.Task) -> None:
        tx = self.store.view()
        service = tx.services.get(task.service_id)
        if service is None or not restart_breaker.counts_as_failure(task, service):
            return
        known = self._streaks.get(service.id)
        if known is None or known.spec_version != service.spec_version.index:
            known = self._streaks[service.id] = Streak(service.spec_version.index)
        restart_breaker.record_failure(known, task, service)

    async def wait_due(self) -> None:
        await self.wait_until(min(self._wake_at.values(), default=None))

    async def reconcile(self) -> None:
        now = self.clock.now()
        touched, self._touched = self._touched, {}
        clock_changed = self.detect_clock_jump()
        due = [key for key, moment in self._wake_at.items() if moment <= now or clock_changed]
        tx = self.store.view()
        changes: list[Change] = []
        for service_id in dict.fromkeys([*touched, *due]):
            self._wake_at.pop(service_id, None)
            changes += self._judge(tx, service_id, now)
        if changes:
            await self.commit(changes)

    def _judge(self, tx: ReadTx, service_id: str, now: float) -> list[Change]:
        """What is to change about this service's breaker now; notes when to look again."""
        service, breaker = tx.services.get(service_id), tx.breakers.get(service_id)
        if breaker is None or breaker.state != State.PROBING:
            self._probe_since.pop(service_id, None)
        if service is None:
            self._streaks.pop(service_id, None)
            return [partial(delete_breaker, service_id=service_id)] if breaker is not None else []
        if breaker is None or not breakers.is_open(breaker):
            return self._judge_closed(tx, service, now)
        if breaker.spec_version != service.spec_version.index or restart_breaker.is_exempt(service):
            return [_close(breaker, UPDATED, now, _Move.RESET)]
        if breaker.state == State.PROBING:
            return self._judge_probe(tx, breaker, now)
        return self._judge_open(tx, service, breaker, now)

    def _judge_closed(self, tx: ReadTx, service: api.Service, now: float) -> list[Change]:
        streak = self._streaks.get(service.id)
        current = streak is not None and streak.spec_version == service.spec_version.index
        if streak is None or not current or not streak.reached_threshold:
            return []
        if services.update_under_way(service) or restart_breaker.is_exempt(service):
            return []
        replicas = service.spec.replicated.replicas  # 0 of a global one
        if len(streak.slots) < restart_breaker.min_failing_slots(replicas):
            return []  # most often, and cheaper than a look at all of its tasks
        scene = summarize_tasks(tx, service, now)
        if not streak.should_trip(scene.slot_count, scene.oldest_seconds):
            return []
        details = fields(service=service.id, failures=streak.count, reason=streak.signature)
        log.warning("service is held: its tasks fail the same way on every node", extra=details)
        return [partial(trip, made=self._tripped(service, streak, now))]

    def _tripped(self, service: api.Service, streak: Streak, now: float) -> Breaker:
        return Breaker(
            id=service.id,
            state=restart_breaker.next_state(State.CLOSED, _Move.TRIPPED),
            spec_version=streak.spec_version,
            reason=streak.signature,
            failures=streak.count,
            slots=len(streak.slots),
            nodes=len(streak.nodes - {""}),
            times_opened=1,
            opened_at=times.timestamp(now),
            next_at=times.timestamp(now + restart_breaker.hold_seconds(1, self.rng)),
            proof_seconds=streak.proof_seconds,
        )

    def _judge_open(
        self, tx: ReadTx, service: api.Service, breaker: Breaker, now: float
    ) -> list[Change]:
        held_until = times.seconds(breaker.next_at)
        if now < held_until <= now + MAX_BACKOFF_SECONDS:  # else the clock was set back
            self._wake_at[breaker.id] = held_until
            return []
        scene = summarize_tasks(tx, service, now)
        if scene.oldest_seconds >= breaker.proof_seconds:
            return [_close(breaker, RECOVERED, now, _Move.RECOVERED)]
        placed = (task for task in scene.waiting if not _needs_node(tx, task))
        free = (task for task in placed if restarts.slot_is_free(tx, service, task))
        first = next(free, None)
        if first is None:
            # Its last tasks still die, or none is wanted. An event tells, but for one that runs.
            self._wake_at[breaker.id] = now + breaker.proof_seconds
            return []
        due, delay = tasks.start_time(first), restart_policy.read_restart(first).delay_seconds
        if now < due <= now + delay + MAX_BACKOFF_SECONDS:
            self._wake_at[breaker.id] = due
            return []
        log.info("trying one task of a held service", extra=fields(service=breaker.id))
        return [partial(probe, breaker=breaker, task_id=first.id, now=now)]

    def _judge_probe(self, tx: ReadTx, breaker: Breaker, now: float) -> list[Change]:
        task = tx.tasks.get(breaker.probe_task_id)
        if task is not None and task.status.state == api.TaskState.COMPLETE:
            return [_close(breaker, RECOVERED, now, _Move.RECOVERED)]
        died = task is not None and task.status.state in _FAILED
        if task is None or died or not tasks.is_wanted(task) or _needs_node(tx, task):
            # A probe that was stopped or has no node proves nothing, so try another at once.
            times_opened = breaker.times_opened + died
            hold = restart_breaker.hold_seconds(times_opened, self.rng) if died else 0.0
            return [partial(reopen, breaker=breaker, times_opened=times_opened, at=now + hold)]
        if not tasks.is_running(task):
            return []
        # If the clock was set back, the start of the probe lies in the future.
        since = min(self._probe_since.get(breaker.id, tasks.since(task)), now)
        self._probe_since[breaker.id] = since
        proven_at = since + breaker.proof_seconds
        if proven_at <= now:
            return [_close(breaker, RECOVERED, now, _Move.RECOVERED)]
        self._wake_at[breaker.id] = proven_at
        return []

    def _streak(self, tx: ReadTx, service_id: str) -> None:
        service = tx.services.get(service_id)
        if service is not None:
            found = tx.tasks.find(by.service(service_id))
            self._streaks[service_id] = restart_breaker.rebuild_streak(service, found)

    def _matters(self, event: Any) -> bool:
        """A task failed; or, where a service is held, anything happened to one of its tasks."""
        task: api.Task = event.object
        state = task.status.state
        if state in _FAILED and (isinstance(event, Created) or _has_changed(event)):
            return True
        return bool(self._open) and task.service_id in self._open


def _needs_node(tx: ReadTx, task: api.Task) -> bool:
    """Return whether the task is unscheduled, or pinned to a node that is down."""
    return task.status.state < api.TaskState.ASSIGNED or affinity.waits_for_node(tx, task)


def _has_changed(event: Any) -> bool:
    return isinstance(event, Updated) and event.old.status.state != event.object.status.state


def summarize_tasks(tx: ReadTx, service: api.Service, now: float) -> TaskSummary:
    """All of the service's tasks, once."""
    places, oldest, waiting = set[restart_breaker.SlotKey](), 0.0, list[api.Task]()
    for task in tx.tasks.find(by.service(service.id)):
        if not tasks.is_wanted(task):
            continue
        places.add(restart_breaker.slot_key(task, service))
        if task.status.state == _RUNNING:
            oldest = max(oldest, now - tasks.since(task))
        elif task.desired_state == _READY:
            waiting.append(task)
    waiting.sort(key=tasks.start_time)
    return TaskSummary(len(places), oldest, waiting)


def trip(tx: WriteTx, made: Breaker) -> Breaker | None:
    """Open it, unless it is open, or the service is another by now."""
    service, old = tx.services.get(made.id), tx.breakers.get(made.id)
    if service is None or service.spec_version.index != made.spec_version:
        return None
    if old is None:
        return tx.breakers.create(made)
    if breakers.is_open(old):
        return None
    made.meta.CopyFrom(old.meta)
    return tx.breakers.update(made)


def probe(tx: WriteTx, breaker: Breaker, task_id: str, now: float) -> Breaker | None:
    """Let that one task start."""
    own = _current(tx, breaker)
    if own is None or restarts.start(tx, task_id, now) is None:
        return None
    own.state = restart_breaker.next_state(own.state, _Move.HOLD_EXPIRED)
    own.probe_task_id = task_id
    return tx.breakers.update(own)


def reopen(tx: WriteTx, breaker: Breaker, times_opened: int, at: float) -> Breaker | None:
    """The probe showed nothing good: try again then."""
    own = _current(tx, breaker)
    if own is None:
        return None
    own.state = restart_breaker.next_state(own.state, _Move.PROBE_FAILED)
    own.probe_task_id = ""
    own.failures += times_opened - own.times_opened
    own.times_opened = times_opened
    own.next_at.CopyFrom(times.timestamp(at))
    return tx.breakers.update(own)


def close(tx: WriteTx, breaker: Breaker, why: str, move: restart_breaker.Event) -> Breaker | None:
    """Let the service go, and keep the reason."""
    own = _current(tx, breaker)
    if own is None:
        return None
    own.state = restart_breaker.next_state(own.state, move)
    own.reason = why
    own.probe_task_id = ""
    return tx.breakers.update(own)


def delete_breaker(tx: WriteTx, service_id: str) -> None:
    """Delete the breaker of a service that was removed."""
    if tx.breakers.get(service_id) is not None and tx.services.get(service_id) is None:
        tx.breakers.delete(service_id)


def _close(breaker: Breaker, why: str, now: float, move: restart_breaker.Event) -> Change:
    held = round(now - times.seconds(breaker.opened_at), 1)
    details = fields(service=breaker.id, reason=why, held_seconds=held)
    log.info("service is no longer held", extra=details)
    return partial(close, breaker=breaker, why=why, move=move)


def _current(tx: WriteTx, breaker: Breaker) -> Breaker | None:
    """A copy to change, if it is still as it was judged."""
    found = tx.breakers.get(breaker.id)
    if found is None or found.meta.version.index != breaker.meta.version.index:
        return None
    return tx.breakers.copy(breaker.id)
