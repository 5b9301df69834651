"""Planning for moves, which follow the service's update order, parallelism and delay.

The old task stops once its replacement is running (start-first) or prepared (stop-first). If the
replacement fits on no node, or the service makes no progress until a timeout, a drain stops the old
task anyway, as SwarmKit does. Other moves are cancelled and leave it running.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import defaults
from swarmd.rules.lifecycle import breakers, moves
from swarmd.rules.lifecycle.moves import Reason
from swarmd.rules.networking import domains
from swarmd.rules.releases import canaries
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common import slots
from workers.manager.common.placement import fit
from workers.manager.common.slots import Slot
from workers.manager.orchestrators import drain_order, recovery, update_plan
from workers.manager.orchestrators.actions import observe
from workers.manager.orchestrators.decision import Action, decide

TIMEOUT_SECONDS: Final = 600.0
"""The time without progress after which a restart or rebalance is cancelled."""


@dataclass(frozen=True, slots=True)
class Move:
    """A task that has to move, and the tasks that should run in its slot, including itself."""

    old: api.Task
    reason: Reason | None  # None if its node was activated again after the move began
    slot: Slot

    @property
    def other(self) -> api.Task | None:
        """The task that a move or an update created to replace the old one."""
        others = [task for task in self.slot if task is not self.old]
        return slots.newest(others) if others else None


@dataclass(slots=True)
class Step:
    """The next actions for the moves of one service."""

    begin: list[Move] = field(default_factory=list)
    evict: list[Move] = field(default_factory=list)  # stop the task and create a replacement
    drop: list[Move] = field(default_factory=list)  # stop the task without a replacement
    finish: list[tuple[api.Task, api.Task]] = field(default_factory=list)
    cancel: list[tuple[api.Task, str]] = field(default_factory=list)


def wanted_slots(tx: ReadTx, service: api.Service) -> list[Slot]:
    """Return the tasks that should run, grouped by slot in a deterministic order."""
    wanted = slots.desired(tx.tasks.find(by.service(service.id)))
    return list(slots.group(service, wanted).values())


def find_moves(tx: ReadTx, service_slots: Iterable[Slot]) -> list[Move]:
    """Return the requested and unfinished moves."""
    found = []
    for slot in service_slots:
        pair = moves.find_pair(slot) if len(slot) > 1 else None
        for task in pair[:1] if pair else slots.oldest_first(slot):
            reason = moves.reason(task, tx.nodes.get(task.node_id))
            if reason or pair:
                found.append(Move(task, reason, slot))
                break
    return found


@dataclass(frozen=True, slots=True)
class Planner:
    """The decisions for one service at one moment."""

    tx: ReadTx
    service: api.Service
    now: float
    stalled_seconds: float
    """The time since a move was last requested, begun or finished."""
    nodes_settled: bool
    """Whether the scheduler's verdicts reflect the nodes, which reconnect after an election."""

    def step(self, service_slots: list[Slot], found: Iterable[Move]) -> Step:
        """Return the actions to take now."""
        step, queued = Step(), list[Move]()
        can_leave = drain_order.has_destination(self.tx, self.service)
        for move in found:
            is_drain = move.reason is Reason.DRAIN
            gives_up = self._timed_out(move) or (is_drain and not can_leave)
            if (other := move.other) is not None:
                self._continue(step, move, other, gives_up=gives_up)
                continue
            action = decide(observe(self.tx, move.old, self.service))
            if is_drain and action is Action.RETIRE:
                step.drop.append(move)
            elif gives_up and is_drain:
                step.evict.append(move)
            elif gives_up:
                step.cancel.append((move.old, "timed out waiting for the service's other tasks"))
            elif action is Action.MOVE:
                queued.append(move)
        step.begin += self._choose_batch(queued, service_slots) if queued else []
        return step

    def _continue(self, step: Step, move: Move, new: api.Task, *, gives_up: bool) -> None:
        old, is_drain = move.old, move.reason is Reason.DRAIN
        no_room = self.nodes_settled and moves.is_unschedulable(new)
        stops_anyway = (is_drain and (gives_up or no_room)) or (
            no_room and move.reason is Reason.RESTART and self._frees_room(old)
        )
        if moves.source_id(new) != old.id:
            self._wait_for_update(step, move, new, gives_up=gives_up, no_room=no_room)
        elif recovery.needs_restart(self.tx, new) and not gives_up:
            return  # the orchestrators retry or cancel the move
        elif move.reason is Reason.REBALANCE and new.node_id == old.node_id:
            step.cancel.append((old, "no other node has room for it"))
        elif tasks.is_terminal(new) and is_drain:
            step.evict.append(move)
        elif self._can_take_over(new) or stops_anyway:
            step.finish.append((old, new))
        elif no_room or gives_up:
            error = new.status.err or "timed out"
            step.cancel.append((old, f"its replacement did not start: {error}"))

    def _wait_for_update(
        self, step: Step, move: Move, new: api.Task, *, gives_up: bool, no_room: bool
    ) -> None:
        """Handle a slot in which an update is already replacing the task."""
        if tasks.is_running(new) or not (gives_up or no_room):
            return
        # A canary that is still starting looks paused, but would replace the task again.
        if services.update_paused(canaries.as_update(self.service)):  # keep the slot's version
            evicts = gives_up and move.reason is Reason.DRAIN
            (step.evict if evicts else step.begin).append(move)
        elif move.reason is Reason.DRAIN:
            step.finish.append((move.old, new))
        elif gives_up:
            step.cancel.append((move.old, "timed out waiting for the service's update"))

    def _can_take_over(self, new: api.Task) -> bool:
        if not TaskLabel.REPLACES.is_set(new) or tasks.is_running(new):
            return tasks.is_running(new)
        is_held = breakers.suspends(self.tx.breakers.get(self.service.id), self.service)
        is_prepared = api.TaskState.READY <= new.status.state < api.TaskState.RUNNING
        is_delayed = TaskLabel.RESTART_DELAY.read(new) and (tasks.start_time(new) > self.now)
        return is_prepared and not is_held and not is_delayed

    def _frees_room(self, old: api.Task) -> bool:
        """Return whether the replacement can use the old task's node once that task stops."""
        node = self.tx.nodes.get(old.node_id)
        return node is not None and nodes.can_take_tasks(node) and fit.satisfies(old.spec, node)

    def _timed_out(self, move: Move) -> bool:
        limit = TIMEOUT_SECONDS
        if move.reason is Reason.DRAIN:
            limit = options.of_service(self.service.spec).drain_timeout
        delay = times.seconds(update_plan.active_config(self.service).delay)
        expected = delay + domains.stop_seconds(move.old)
        return not limit or self.stalled_seconds >= limit + expected

    def _choose_batch(self, queued: list[Move], service_slots: list[Slot]) -> list[Move]:
        config = update_plan.active_config(self.service)
        limit = config.parallelism or len(service_slots)
        moving = sum(self._is_moving(slot, config) for slot in service_slots)
        unavailable = sum(
            self._is_unavailable(slot, config) and not self._is_moving(slot, config)
            for slot in service_slots
        )
        batch = []
        for move in sorted(queued, key=lambda move: move.reason is Reason.REBALANCE):
            # A restart may be the fix for an unhealthy service, and start-first costs no capacity.
            starts_first = update_plan.starts_first(self.service, move.slot)
            exempt = move.reason is Reason.RESTART or starts_first
            if not tasks.is_running(move.old) or moving + (0 if exempt else unavailable) < limit:
                batch.append(move)
                moving += 1
        return batch

    def _is_moving(self, slot: Slot, config: api.UpdateConfig) -> bool:
        """Return whether a move or update occupies the slot, including the delay after a move."""
        if len(slot) > 1:
            return True
        (task,) = slot
        if not moves.source_id(task) or moves.is_unschedulable(task):
            return False
        return not self._has_run_for(task, times.seconds(config.delay))

    def _is_unavailable(self, slot: Slot, config: api.UpdateConfig) -> bool:
        """Return whether the slot's task is starting, or has not run for long since a failure."""
        task = slot[0]
        has_failed = TaskLabel.RESTART_FAILURES.read(task) > 0
        proof_seconds = defaults.monitor(config) if has_failed else 0.0
        return not moves.is_unschedulable(task) and not self._has_run_for(task, proof_seconds)

    def _has_run_for(self, task: api.Task, seconds: float) -> bool:
        # A start time in the future means that the clock was set back.
        return tasks.is_running(task) and not 0 <= self.now - tasks.since(task) < seconds
