"""Execution of rolling updates and rollbacks.

The orchestrators request an update whenever a service or its set of slots changes. Progress is
derived from the tasks and the update status, so any leader can continue an update.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from random import Random
from typing import Any, Final, NamedTuple

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.common.logs import fields, get_logger
from swarmd.rules import supervisor_programs
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import canaries
from swarmd.rules.replicas import overlap, traits
from swarmd.store import AnyChange, ReadTx, Select, Store, Updated, WriteTx, by
from workers.manager.common import slots
from workers.manager.common.guard import SkippedError
from workers.manager.common.history import record_update
from workers.manager.common.loop import Change, TimedLoop
from workers.manager.common.placement import affinity, hosts, outages, unfinished_updates
from workers.manager.common.slots import Key, Slot
from workers.manager.orchestrators import new_task, reloads, start_order, update_plan, versions
from workers.manager.orchestrators.replica_restarts.replacements import build_replacement, shut_down
from workers.manager.orchestrators.update_plan import Rollout, Step, UpdateState, Verdict
from workers.manager.orchestrators.versions import Purpose

log = get_logger(__name__)
_DEPENDENCY_POLL_SECONDS: Final = 1.0
_MAX_DELETED_RESTARTS: Final = 100  # per rollback commit; the rest are shut down instead


class _PlannedStep(NamedTuple):
    service: api.Service
    step: Step
    changes: list[Change]


class Updater(TimedLoop):
    """The loop that applies updates, with one Rollout per service."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._rollouts: dict[str, Rollout] = {}
        self._requested: set[str] = set()
        self._abandoned: set[str] = set()  # the services to load again at the next resync
        self._touched: dict[str, set[Key]] = {}  # the slots to read again, by service
        self._observing_since = 0.0
        self._ranks: dict[str, supervisor_programs.Rank] = {}
        self._waiting: set[str] = set()  # the programs that wait for a lower priority's update

    def request(self, service_id: str) -> None:
        """Request that a service's slots be updated to its current spec.

        Call this after scaling. The updater does not add or remove slots.
        """
        self._requested.add(service_id)
        self.wake()

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Task, where=lambda event: event.object.service_id in self._rollouts),
            Select(api.Node, {Updated}, _changes_state),
        )

    async def resync(self) -> None:
        # The orchestrators request the initial updates. After an overflow, reload the active ones.
        self._requested.update(self._rollouts, self._abandoned)
        self._abandoned.clear()
        self._observing_since = self.clock.now()

    def handle_event(self, event: AnyChange) -> None:
        if isinstance(event.object, api.Task):
            self._touch(event.object)
        elif self._rollouts:
            for task in self.store.view().tasks.find(by.node(event.object.id)):
                self._touch(task)
                if rollout := self._rollouts.get(task.service_id):
                    rollout.doubt(task, self.clock.now())

    def _touch(self, task: api.Task) -> None:
        if rollout := self._rollouts.get(task.service_id):
            self._touched.setdefault(task.service_id, set()).add(slots.key(rollout.service, task))

    async def reconcile(self) -> None:
        now = self.clock.now()
        planned: list[_PlannedStep] = []
        due = await self._refresh_rollouts(now)
        for service_id in sorted(due | self._take_turns()):
            if (rollout := self._rollouts.get(service_id)) is not None:
                with self._abandon_on_fault(service_id):
                    step = rollout.step(now)
                    if changes := self._advance(rollout, step, now):
                        planned.append(_PlannedStep(rollout.service, step, changes))
        if planned:
            await self._commit_steps(planned)

    async def _commit_steps(self, planned: Sequence[_PlannedStep]) -> None:
        """Commit the changes of all services together, and give each service its own results."""
        results = await self.commit([change for item in planned for change in item.changes])
        start = 0
        for item in planned:
            end = start + len(item.changes)
            self._requeue(item.service, item.step, results[start:end])
            start = end

    def _take_turns(self) -> set[str]:
        """Update `_waiting`, and return the programs that have stopped waiting.

        Within a stack from a supervisord.conf, only the programs with the lowest rank among those
        that have tasks to replace may proceed.
        """
        self._ranks = {
            service_id: rank
            for service_id, rank in self._ranks.items()
            if service_id in self._rollouts
        }
        replacing = {
            service_id: rank
            for service_id, rank in self._ranks.items()
            if self._rollouts[service_id].is_replacing
        }
        lowest: dict[str, supervisor_programs.Rank] = {}
        for rank in replacing.values():
            lowest[rank.stack] = min(rank, lowest.get(rank.stack, rank))
        waited = self._waiting
        self._waiting = {
            service_id for service_id, rank in replacing.items() if rank > lowest[rank.stack]
        }
        return waited - self._waiting

    @contextmanager
    def _abandon_on_fault(self, service_id: str) -> Iterator[None]:
        """Drop a rollout whose state may be incomplete, until the next resync or request."""
        with self.guard:
            yield
            return
        self._abandon(service_id)  # reached only if the guard has suppressed a fault

    def _abandon(self, service_id: str) -> None:
        self._rollouts.pop(service_id, None)
        self.deadlines.set(service_id, None)
        self._abandoned.add(service_id)

    async def _refresh_rollouts(self, now: float) -> set[str]:
        """Read what has changed from the store, and return the services that need a step."""
        tx = self.store.view()
        requested, self._requested = self._requested, set()
        touched, self._touched = self._touched, {}
        async for service_id in iter_cooperatively(sorted(requested), 1):
            with self._abandon_on_fault(service_id):
                await self._load_rollout(tx, service_id)
        for service_id in touched.keys() - requested:
            with self._abandon_on_fault(service_id):
                self._observe_slots(tx, service_id, touched[service_id])
        return requested.union(touched, self.take_due(now))

    async def _load_rollout(self, tx: ReadTx, service_id: str) -> None:
        service = tx.services.get(service_id)
        self.deadlines.set(service_id, None)
        old = self._rollouts.pop(service_id, None)
        if service is None or services.is_job(service):
            return
        rollout = Rollout(canaries.as_update(service), old, self._observing_since)
        self._rollouts[service_id] = rollout
        if rank := supervisor_programs.rank_of(service):
            self._ranks[service_id] = rank
        by_slot = slots.group(service, tx.tasks.find(by.service(service_id)))
        # Changes that arrive during this scan are queued as events.
        async for key, slot in iter_cooperatively(by_slot.items()):
            _observe_slot(tx, rollout, key, slot, self.clock.now())

    def _observe_slots(self, tx: ReadTx, service_id: str, keys: set[Key]) -> None:
        rollout = self._rollouts.get(service_id)
        if rollout is None:
            return
        for key in sorted(keys):
            _observe_slot(tx, rollout, key, slots.find(tx, service_id, key), self.clock.now())

    def _advance(self, rollout: Rollout, step: Step, now: float) -> list[Change]:
        """Schedule the rollout's next check, and return the changes for this step."""
        service = rollout.service
        replaced = [task for slot in step.replace for task in slot]
        if replaced and service.id in self._waiting and not services.rolling_back(service):
            return []
        if replaced and not start_order.may_update(self.store.view(), service, replaced):
            self.deadlines.set(service.id, now + _DEPENDENCY_POLL_SECONDS)
            return []
        changes = self._plan_changes(service, step, now)
        if not changes and rollout.is_finished:
            self._rollouts.pop(service.id, None)
        self.deadlines.set(service.id, step.wake_at if service.id in self._rollouts else None)
        return changes

    def _plan_changes(self, service: api.Service, step: Step, now: float) -> list[Change]:
        changes: list[Change] = []
        if step.verdict is not None:
            details = fields(service=service.id, message=step.verdict.message)
            log.info("update status changed", extra=details)
            changes.append(
                partial(set_update_status, service=service, verdict=step.verdict, now=now)
            )
        changes += [
            partial(replace, service=service, slot=slot, now=now, rng=self.rng)
            for slot in step.replace
        ]
        changes += [partial(shut_down, task_id=task.id) for task in step.shut_down]
        return changes

    def _requeue(self, service: api.Service, step: Step, results: Sequence[Any]) -> None:
        """Queue the slots that a step changed, without waiting for their events."""
        if any(isinstance(result, SkippedError) for result in results):
            self._abandon(service.id)
            return
        if step.verdict is not None or None in results:  # the service changed
            self.request(service.id)
            return
        keys = {slots.key(service, slot[0]) for slot in step.replace}
        keys |= {slots.key(service, task) for task in step.shut_down}
        self._touched.setdefault(service.id, set()).update(keys)
        self.wake()


def _changes_state(event: Any) -> bool:
    return bool(event.object.status.state != event.old.status.state)


def set_update_status(
    tx: WriteTx, service: api.Service, verdict: Verdict, now: float
) -> api.Service | None:
    """Write the update status, unless the service has changed since the verdict."""
    if not _is_unchanged(tx, service):
        return None
    updated = tx.services.copy(service.id)
    if verdict.rolls_back and not unfinished_updates.has_references(tx, updated.previous_spec.task):
        verdict = update_plan.without_rollback(
            verdict, "the previous spec uses a secret, config or network that was removed"
        )
    stays_canary = canaries.is_active(updated) and not verdict.rolls_back
    status = updated.canary.status if stays_canary else updated.update_status
    is_transition = status.state != verdict.state
    status.state = verdict.state
    status.message = verdict.message
    if verdict.state == UpdateState.UPDATING and is_transition:
        status.started_at.CopyFrom(times.timestamp(now))
    if verdict.state in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED):
        status.completed_at.CopyFrom(times.timestamp(now))
    if stays_canary:
        canaries.publish_status(updated)
    if verdict.rolls_back:
        failed = tx.services.copy(service.id)
        _delete_pending_restarts(tx, updated)
        _restore_previous_spec(updated)
        note = RevisionNote(cause=RevisionNote.AUTOMATIC_ROLLBACK, time=times.timestamp(now))
        record_update(tx, failed, updated, note)
    return tx.services.update(updated)


def _delete_pending_restarts(tx: WriteTx, service: api.Service) -> None:
    """Delete unassigned restarts of the failed version from slots that have another task."""
    task_ids = (
        task.id
        for task in tx.tasks.find(by.service(service.id))
        if TaskLabel.RESTART_ATTEMPT.read(task)
        and task.spec_version == service.spec_version
        and task.status.state < api.TaskState.ASSIGNED
        and len(slots.desired(slots.of(tx, service, task))) > 1
    )
    for task_id in list(islice(task_ids, _MAX_DELETED_RESTARTS)):
        tx.tasks.delete(task_id)


def replace(
    tx: WriteTx,
    service: api.Service,
    slot: Slot,
    now: float,
    rng: Random,
    *,
    in_rollout: bool = True,
) -> api.Task | None:
    """Create a task with the new spec in a slot, and stop old tasks that need not keep running."""
    current = tx.services.get(service.id)
    if current is None or current.spec_version != service.spec_version:
        return None
    if services.update_paused(canaries.as_update(current)):
        return None  # its deployment ended meanwhile
    desired = {task.id for task in slots.desired(slot)}
    if desired != {task.id for task in slots.desired(slots.of(tx, service, slot[0]))}:
        return None  # it was restarted, scaled away or updated meanwhile
    old = tx.tasks.get(_task_to_keep(slot)) or slot[0]
    if versions.is_kept(tx, service, old):
        return None  # a dependency changed meanwhile
    if len(desired) == 1 and (reloaded := reloads.reload(tx, service, old, now)):
        return reloaded
    purpose = Purpose.UPDATE if in_rollout else Purpose.RESTART
    replacement = build_replacement(tx, old, service, now, rng, purpose=purpose)
    replacement.desired_state = api.TaskState.READY
    if in_rollout:
        new_task.mark_update(replacement, service)
    # Only a rollout stops an old task after the new one has started.
    kept = _task_to_keep(slot) if in_rollout and update_plan.starts_first(service, slot) else ""
    if not old.node_id and affinity.has_pins(service):
        kept = ""  # the replica has no node yet, so its two tasks could get different ones
    if not kept and prepares_first(old):
        kept = old.id
        TaskLabel.REPLACES.write(replacement, old.id)
    for task_id in desired - {"" if runs.is_skipped(service) else kept}:
        shut_down(tx, task_id)
    return new_task.put(tx, replacement, service)


def prepares_first(old: api.Task) -> bool:
    """Return whether the old task runs until a node has the new one's image or files."""
    running = tasks.is_running(old) and tasks.is_wanted(old)
    can_overlap = overlap.allows(overlap.Occasion.PREPARE, traits.of_task(old))
    return old.spec.HasField("container") and running and can_overlap


def _task_to_keep(slot: Slot) -> str:
    """Return the ID of the most advanced task, which keeps running until the new one starts.

    A slot has two candidates if an earlier update was interrupted. It has none if its last task was
    not restarted, in which case the result is "".
    """
    desired = slots.desired(slot)
    if not desired:
        return ""
    return max(desired, key=lambda task: (tasks.is_running(task), task.status.state)).id


def _restore_previous_spec(service: api.Service) -> None:
    service.spec.CopyFrom(stopping.started(service.previous_spec))
    service.ClearField("canary")
    service.ClearField("spec_version")
    if service.HasField("previous_spec_version"):
        service.spec_version.CopyFrom(service.previous_spec_version)
    service.ClearField("previous_spec")
    service.ClearField("previous_spec_version")


def _is_unchanged(tx: ReadTx, service: api.Service) -> bool:
    stored = tx.services.get(service.id)
    if stored is None or canaries.is_active(stored) != canaries.is_active(service):
        return False
    current = canaries.as_update(stored)
    return (
        current.spec_version == service.spec_version
        and current.HasField("update_status") == service.HasField("update_status")
        and current.update_status.state == service.update_status.state
    )


def _observe_slot(tx: ReadTx, rollout: Rollout, key: Key, slot: Slot, now: float) -> None:
    """Pass a slot to the rollout, without the tasks that the update must leave alone."""
    service = rollout.service
    if services.is_global(service):
        node = tx.nodes.get(str(key))
        if not hosts.accepts_updates(tx, service, node):
            if node and node.status.state != api.NodeStatus.State.READY:
                rollout.observe_down_node(key, slot)
                return
            slot = []  # a paused node keeps its task; the orchestrator clears other nodes
    if canaries.is_active(service) and not canaries.includes(service, key):
        slot = []
    if services.rolling_back(service):
        slot = [task for task in slot if not _predates_clock_correction(task, service, now)]
    rollout.observe(key, slot, tx.nodes.get, is_absent=outages.awaited_node(tx, slot) is not None)


def _predates_clock_correction(task: api.Task, service: api.Service, now: float) -> bool:
    """Return whether a finished task only looks newer than the rollback, whose version it has."""
    started_at = times.seconds(service.update_status.started_at)
    return tasks.is_terminal(task) and started_at <= now < tasks.created(task)
