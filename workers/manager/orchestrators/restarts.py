"""What ended is replaced in its slot, and the replacement starts once its delay ran.

A replacement is there at once, in desired state READY: it is placed and prepared while it waits,
for its delay and for the task before it to stop.
"""

import heapq
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api, ids
from swarmd.api import breakers, defaults, labels, nodes, runs, services, tasks
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.restarts import MAX_BACKOFF_SECONDS
from swarmd.clock import Clock
from swarmd.store import (
    Created,
    Deleted,
    Event,
    ReadTx,
    Select,
    Store,
    Updated,
    WriteTx,
    by,
    get_cluster,
)
from workers.manager.orchestrators import new_task, recovery, restart_policy, start_order
from workers.manager.orchestrators.loop import Change, TimedLoop
from workers.manager.placement import affinity
from workers.manager.placement.dirty import is_dirty

OLD_TASK_SECONDS: Final = 60.0  # so long after its grace period, what does not stop is in no way
_READY: Final = api.TaskState.READY
SlotKey = tuple[str, int]


def slot_tasks(tx: ReadTx, service: api.Service, task: api.Task) -> list[api.Task]:
    """All tasks of the task's slot, itself and what is kept of the past among them."""
    if services.is_per_node(service):
        return [one for one in tx.tasks.find(by.node(task.node_id)) if one.service_id == service.id]
    return tx.tasks.find(by.slot(service.id, task.slot))


def restart(tx: WriteTx, task_id: str, now: float, random: Random) -> api.Task | None:
    """Shut the task down and, where its policy says so, put another into its slot.

    Nothing happens to one that is shut down already, or waits for its own start still: it would be
    restarted in a tight loop.
    """
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or task.desired_state == _READY:
        return None
    if task.desired_state > new_task.target_state(service):
        return None
    node = tx.nodes.get(task.node_id)
    slot = slot_tasks(tx, service, task)
    if not restart_policy.should_restart(task, slot) or _is_left(task, service, slot):
        _give_up(tx, task, None, "")
        return None
    made = build_replacement(tx, task, service, now, random)
    how = restart_policy.next_restart(task, made, node, random)
    breaker = tx.breakers.get(service.id)
    held = breaker.reason if breaker and breakers.suspends(breaker, service) else ""
    _give_up(tx, task, how, held)
    if tasks.was_skipped(task) and new_task.belongs_to_update(task, service):
        new_task.mark_update(made, service)
    if (old := _still_to_replace(tx, task)) is not None:
        made.annotations.labels[labels.REPLACES] = old.id
        made.desired_state = _READY
    restart_policy.mark(made, how)
    if how.delay_seconds or held or _stops_still(task, tx) or stopping_tasks(tx, service, made):
        made.desired_state = _READY
    return new_task.put(tx, made, service)


def _is_left(task: api.Task, service: api.Service, slot: Iterable[api.Task]) -> bool:
    """Return whether another task fills the slot: its replacement, or any in a paused update."""
    others = [other for other in slot if other.id != task.id and tasks.is_wanted(other)]
    if any(other.annotations.labels.get(labels.REPLACES) == task.id for other in others):
        return True
    return services.update_paused(service) and not all(map(tasks.is_terminal, others))


def _still_to_replace(tx: ReadTx, task: api.Task) -> api.Task | None:
    """Return the task that keeps running until this one is prepared, if any."""
    old = tx.tasks.get(task.annotations.labels.get(labels.REPLACES, ""))
    return old if old is not None and tasks.is_wanted(old) and not tasks.is_terminal(old) else None


def _stop_replaced(tx: WriteTx, task_id: str) -> None:
    """Stop the old task now that this one is prepared, unless the service changed again."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or task.desired_state != _READY:
        return
    old = _still_to_replace(tx, task)
    if old is not None and not is_dirty(service, task, tx.nodes.get(task.node_id)):
        old = tx.tasks.copy(old.id)
        old.desired_state = api.TaskState.SHUTDOWN
        tx.tasks.update(old, reason=task.id)  # the journal names the replacement


def _cannot_start(tx: ReadTx, task: api.Task) -> bool:
    """Return whether a waiting task will be replaced as soon as it stops waiting."""
    return recovery.needs_restart(tx, task) and not affinity.waits_for_node(tx, task)


def _give_up(tx: WriteTx, task: api.Task, how: restart_policy.Restart | None, held: str) -> None:
    old = tx.tasks.copy(task.id)
    old.desired_state = api.TaskState.SHUTDOWN
    if old.status.err.startswith(tasks.PINNED_TO):
        old.status.err = ""
    if how is not None:
        restart_policy.annotate_status(old, how, held)  # the replacement's own is soon overwritten
    tx.tasks.update(old)


def build_replacement(
    tx: ReadTx, task: api.Task, service: api.Service, now: float, random: Random
) -> api.Task:
    """A task of the service as it is now, for the slot of that one."""
    made = new_task.template(service, get_cluster(tx), now)
    node_id = task.node_id if services.is_per_node(service) else ""
    made = new_task.from_template(made, ids.new_id(random), slot=task.slot, node_id=node_id)
    new_task.inherit(tx, made, task, service)
    return made


def any_stopping(tx: ReadTx, slot: Iterable[api.Task]) -> bool:
    """Whether a new task in this slot, whose tasks nobody wants any more, has to wait for one."""
    return any(_stops_still(task, tx) for task in slot)


def _stops_still(task: api.Task, tx: ReadTx) -> bool:
    """Something of it may run yet, on a node that would tell us when it stops."""
    if tasks.is_terminal(task) or task.status.state < api.TaskState.ASSIGNED:
        return False
    node = tx.nodes.get(task.node_id)
    return node is not None and not nodes.is_down(node)


class DelayedStarts(TimedLoop):
    """Starts each task in desired state READY when its delay ran and its slot is free."""

    def __init__(self, store: Store, clock: Clock, random: Random) -> None:
        super().__init__(store, clock, random)
        self._to_check: set[str] = set()
        self._delayed: list[tuple[float, str]] = []
        self._held: dict[str, float] = {}  # tasks that wait for another one to stop, and until when
        self._held_at: defaultdict[SlotKey, set[str]] = defaultdict(set)  # … and where
        self._waits_for: defaultdict[str, set[str]] = defaultdict(set)  # tasks, by a dependency
        self._replacing: dict[str, str] = {}  # waiting tasks, by the running task they replace
        self._prepared: list[str] = []

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Task, where=self._matters),
            Select(api.Node, actions={Updated, Deleted}, where=self._is_lost),
            Select(Breaker, actions={Updated, Deleted}),
            Select(api.Service, actions={Updated, Deleted}, where=self._is_waited_for),
        )

    async def resync(self) -> None:
        self._delayed.clear()
        self._held.clear()
        self._held_at.clear()
        self._waits_for.clear()
        self._replacing.clear()
        self._to_check = {
            task.id for task in self.store.view().tasks.find(by.desired_state(_READY))
        }

    def handle_event(self, event: Event) -> None:
        if not isinstance(event, Created | Updated | Deleted):
            return
        if isinstance(event.object, Breaker):
            self._to_check.update(_waiting(self.store.view(), event.object.id))
        elif isinstance(event.object, api.Node):
            self._to_check.update(self._held, self._replacing.values(), *self._waits_for.values())
        elif isinstance(event.object, api.Service):
            self._to_check.update(self._waits_for.pop(event.object.spec.annotations.name, ()))
            self._to_check.update(_waiting(self.store.view(), event.object.id))
        else:
            self._note_task(event.object)

    def _note_task(self, task: api.Task) -> None:
        self._to_check.update(self._waits_for.pop(task.service_annotations.name, ()))
        if task.id in self._replacing:
            self._to_check.add(self._replacing.pop(task.id))
        if task.desired_state == _READY:
            self._to_check.add(task.id)
        else:
            self._to_check.update(self._held_at.get(_place(task), ()))

    async def wait_due(self) -> None:
        await self.wait_until(self._delayed[0][0] if self._delayed else None)

    async def reconcile(self) -> None:
        now = self.clock.now()
        if self.detect_clock_jump():  # all waits anew, for no longer than was asked for
            self._to_check.update(task_id for _, task_id in self._delayed)
            self._delayed.clear()
            self._held.clear()
        while self._delayed and self._delayed[0][0] <= now:
            self._to_check.add(heapq.heappop(self._delayed)[1])
        checked, self._to_check = self._to_check, set()
        due = [task_id for task_id in checked if self._is_due(task_id, now)]
        prepared, self._prepared = self._prepared, []
        changes: list[Change] = [partial(_stop_replaced, task_id=task_id) for task_id in prepared]
        changes += [partial(start_unless_held, task_id=task_id, now=now) for task_id in due]
        if changes:
            await self.commit(changes)

    def _matters(self, event: Any) -> bool:
        task: api.Task = event.object
        if task.service_annotations.name in self._waits_for or task.id in self._replacing:
            return True
        if task.desired_state == _READY:
            is_new = not (isinstance(event, Updated) and event.old.desired_state == _READY)
            return is_new or task.status.state >= _READY
        return bool(self._held) and _place(task) in self._held_at

    def _is_waited_for(self, event: Any) -> bool:
        """Return whether others wait for the service, or its own waiting tasks are affected."""
        if event.object.spec.annotations.name in self._waits_for:
            return True
        return isinstance(event, Updated) and event.object.spec != event.old.spec

    def _is_lost(self, event: Any) -> bool:
        return isinstance(event, Deleted) or not nodes.can_keep_tasks(event.object)

    def _is_due(self, task_id: str, now: float) -> bool:
        tx = self.store.view()
        task = tx.tasks.get(task_id)
        service = tx.services.get(task.service_id) if task is not None else None
        if task is None or service is None or task.desired_state != _READY:
            self._held.pop(task_id, None)
            return False
        if breakers.suspends(tx.breakers.get(service.id), service):
            return False  # looked at again when the breaker changes
        resumes_elsewhere = labels.START_REASON in task.annotations.labels and _cannot_start(
            tx, task
        )
        if not resumes_elsewhere and (
            unmet := start_order.blocking_dependencies(tx, service, task)
        ):
            for name in unmet:
                self._waits_for[name].add(task_id)
            return False  # looked at again when one of these changes
        # A leader whose clock is behind the one before it waits no longer than was asked for, and
        # one whose clock was set back by more than any delay not at all.
        delay, left = restart_policy.read_restart(task).delay_seconds, tasks.start_time(task) - now
        waits = min(left, delay)
        if waits > 0 and left <= delay + MAX_BACKOFF_SECONDS:
            heapq.heappush(self._delayed, (now + waits, task_id))
            return False
        return self._slot_is_free(tx, service, task, now)

    def _slot_is_free(self, tx: ReadTx, service: api.Service, task: api.Task, now: float) -> bool:
        old = _still_to_replace(tx, task)
        if old is not None and not _cannot_start(tx, task):
            self._replacing[old.id] = task.id
            if task.status.state >= _READY:
                self._prepared.append(task.id)
            return False
        stopping = stopping_tasks(tx, service, task)
        if not stopping or self._held_long_enough(task, stopping, now):
            self._held.pop(task.id, None)
            self._held_at[_place(task)].discard(task.id)
            return True
        return False

    def _held_long_enough(self, task: api.Task, before: Iterable[api.Task], now: float) -> bool:
        if task.id not in self._held:
            grace = max(defaults.stop_grace(one.spec) for one in before)
            self._held[task.id] = now + grace + OLD_TASK_SECONDS
            self._held_at[_place(task)].add(task.id)
            heapq.heappush(self._delayed, (self._held[task.id], task.id))
        return self._held[task.id] <= now


def _waiting(tx: ReadTx, service_id: str) -> list[str]:
    found = tx.tasks.find(by.all_of(by.desired_state(_READY), by.service(service_id)))
    return [task.id for task in found]


def _place(task: api.Task) -> SlotKey:
    return task.service_id, task.slot


def slot_is_free(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    """Whether every task that this one replaces has stopped."""
    return _still_to_replace(tx, task) is None and not stopping_tasks(tx, service, task)


def stopping_tasks(tx: ReadTx, service: api.Service, task: api.Task) -> list[api.Task]:
    """The earlier tasks in this task's slot that may still run.

    A neighbour that is still wanted is no obstacle: an update that starts first stops it later.
    """
    return [
        one
        for one in slot_tasks(tx, service, task)
        if one.id != task.id
        and not tasks.is_wanted_job(one)
        and (one.job_iteration == task.job_iteration or runs.has_schedule(service))
        and _stops_still(one, tx)
    ]


def start_unless_held(tx: WriteTx, task_id: str, now: float) -> api.Task | None:
    """As `start`, unless a breaker holds the service since that was decided."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if service is not None and breakers.suspends(tx.breakers.get(service.id), service):
        return None  # looked at again when the breaker changes
    return start(tx, task_id, now)


def start(tx: WriteTx, task_id: str, now: float) -> api.Task | None:
    """Let the task run that waited; None where it waits no more."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or task.desired_state != _READY:
        return None
    own = tx.tasks.copy(task_id)
    own.desired_state = new_task.target_state(service)
    restart_policy.mark_held(own, now)
    return tx.tasks.update(own)
