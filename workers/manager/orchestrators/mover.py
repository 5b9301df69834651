"""Execution of moves: drains, rebalancing and restarts of single tasks."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.rules.lifecycle.moves import Reason, source_id
from swarmd.store import AnyChange, Select, Store, by
from workers.manager.common.loop import Change, TimedLoop
from workers.manager.orchestrators import actions, drain_order, event_filters, move_plan, moves
from workers.manager.orchestrators.move_plan import Step
from workers.manager.orchestrators.replica_restarts import replacements

_POLL_SECONDS: Final = 1.0  # for delays and timeouts, only while a service has moves
_SETTLE_SECONDS: Final = 2.0  # lets the scheduler react to a changed node
_MAX_PAUSE_SECONDS: Final = 1.0


@dataclass(frozen=True, slots=True)
class _Progress:
    """A service's moves, each with whether it has begun, and when these last changed."""

    moves: frozenset[tuple[str, bool]]
    since: float


class Mover(TimedLoop):
    """The loop that carries out moves. Timeouts start again under a new leader."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._active: dict[str, _Progress | None] = {}
        self._nodes_changed_at = clock.monotonic()
        self._leaving: frozenset[drain_order.Replica] = frozenset()
        self._arrived: frozenset[drain_order.Replica] = frozenset()
        self._drain_progress: dict[str, float] = {}  # by the ID of a service on a drained node

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Task, where=self._is_relevant),
            Select(api.Node, where=event_filters.is_node_change),
        )

    async def resync(self) -> None:
        tx = self.store.view()
        async for task in iter_cooperatively(tx.tasks.find()):
            has_labels = TaskLabel.MOVE.is_set(task) or source_id(task)
            if has_labels or nodes.is_drained(tx.nodes.get(task.node_id)):
                self._activate([task])

    def handle_event(self, event: AnyChange) -> None:
        if isinstance(event.object, api.Task):
            self._activate([event.object])
            return
        self._nodes_changed_at = self.clock.monotonic()
        if nodes.is_drained(event.object):
            self._activate(self.store.view().tasks.find(by.node(event.object.id)))

    async def wait_due(self) -> None:
        await self.wait_until(self.clock.now() + _POLL_SECONDS if self._active else None)

    async def reconcile(self) -> None:
        started = self.clock.monotonic()
        changes: list[Change] = []
        released = self._find_released()
        async for service_id in iter_cooperatively(list(self._active), 1):
            with self.guard:
                changes += self._plan(service_id, may_drain=service_id in released)
        planning = self.clock.monotonic() - started
        if changes:
            await self.commit(changes)
        if self._active:  # planning scans whole services, so leave time for other components
            await self.clock.sleep(min(planning, _MAX_PAUSE_SECONDS))

    def _is_relevant(self, event: Any) -> bool:
        task: api.Task = event.object
        return task.service_id in self._active or TaskLabel.MOVE.is_set(task)

    def _activate(self, candidates: Iterable[api.Task]) -> None:
        for task in filter(tasks.is_wanted, candidates):
            self._active.setdefault(task.service_id, None)

    def _find_released(self) -> set[str]:
        """Return the IDs of the services whose tasks may leave the drained nodes now."""
        tx, now = self.store.view(), self.clock.monotonic()
        if not self._active:
            self._leaving, self._arrived, self._drain_progress = frozenset(), frozenset(), {}
            return set()
        with self.guard:
            drain = drain_order.Drain(tx, self._nodes_settled(), self._leaving)
            # Each replica counts once, so that one that keeps restarting cannot hold a drain.
            arrived = self._leaving - drain.moving - self._arrived
            known = {} if arrived else self._drain_progress
            self._arrived = self._arrived | arrived if drain.service_ids else frozenset()
            self._leaving = drain.moving
            self._drain_progress = {key: known.get(key, now) for key in drain.service_ids}
            return {
                key
                for key, since in self._drain_progress.items()
                if (service := tx.services.get(key)) and not drain.holds(service, now - since)
            }
        return set(self._active)  # a fault must not block every drain

    def _plan(self, service_id: str, *, may_drain: bool) -> list[Change]:
        tx = self.store.view()
        service = tx.services.get(service_id)
        if service is None or services.is_job(service):
            del self._active[service_id]
            return []
        slots = move_plan.wanted_slots(tx, service)
        found = move_plan.find_moves(tx, slots)
        if not may_drain:
            found = [move for move in found if move.reason is not Reason.DRAIN]
        elif stops := [
            task
            for slot in slots
            for task in slot
            if drain_order.is_global_dependency(tx, task, service)
        ]:
            return [partial(replacements.shut_down, task_id=task.id) for task in stops]
        if not found:
            self._active[service_id] = None
            # A task that is starting on a drained node may be running before it is shut down.
            if not any(nodes.is_drained(tx.nodes.get(t.node_id)) for slot in slots for t in slot):
                del self._active[service_id]
            return []
        stalled = self._track_progress(service_id, found)
        planner = move_plan.Planner(tx, service, self.clock.now(), stalled, self._nodes_settled())
        return self._to_changes(planner.step(slots, found))

    def _track_progress(self, service_id: str, found: Iterable[move_plan.Move]) -> float:
        """Return the seconds since the service's moves last changed."""
        current = frozenset((move.old.id, len(move.slot) > 1) for move in found)
        progress = self._active[service_id]
        if progress is None or progress.moves != current:
            progress = self._active[service_id] = _Progress(current, self.clock.monotonic())
        return self.clock.monotonic() - progress.since

    def _nodes_settled(self) -> bool:
        if self.clock.monotonic() - self._nodes_changed_at < _SETTLE_SECONDS:
            return False
        return not any(
            nodes.is_active(node) and node.status.state == api.NodeStatus.State.UNKNOWN
            for node in self.store.view().nodes.find()
        )

    def _to_changes(self, step: Step) -> list[Change]:
        now, rng = self.clock.now(), self.rng
        changes: list[Change] = [
            partial(
                moves.begin,
                task_id=move.old.id,
                known=[task.id for task in move.slot],
                now=now,
                rng=rng,
                stop=stop,
            )
            for batch, stop in ((step.begin, False), (step.evict, True))
            for move in batch
        ]
        changes += [
            partial(actions.apply, task_id=move.old.id, now=now, rng=rng) for move in step.drop
        ]
        changes += [
            partial(moves.finish, old_id=old.id, replacement=new) for old, new in step.finish
        ]
        changes += [partial(moves.cancel, task_id=old.id, error=text) for old, text in step.cancel]
        return changes
