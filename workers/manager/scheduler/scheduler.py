"""The scheduler's event loop."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.store import Created, Deleted, Event, ReadTx, Select, Store, Updated, Watcher, by
from swarmd.store.events import AnyChange
from workers.manager.common.guard import Guard
from workers.manager.common.ipam.address_pool import AddressPool, NoAddressError
from workers.manager.common.placement import affinity, colocation, local_data
from workers.manager.common.write_retry import WriteRetry
from workers.manager.scheduler import decisions
from workers.manager.scheduler.backlog import Backlog
from workers.manager.scheduler.data_waits import DataWaits
from workers.manager.scheduler.decisions import Decision
from workers.manager.scheduler.holds import Holds
from workers.manager.scheduler.node_info import MAX_FAILURES, NodeInfo, group_key, is_desired
from workers.manager.scheduler.node_set import NodeSet
from workers.manager.scheduler.placement import Placement, place, place_in_update, place_on_node
from workers.manager.scheduler.removed_nodes import RemovedNodes

_PENDING: Final = api.TaskState.PENDING
_RUNNING: Final = api.TaskState.RUNNING
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_DECISIONS_PER_COMMIT: Final = 2_000  # lets agents start before planning has finished
_MAX_PAUSE_SECONDS: Final = 1.0

_Movable = defaultdict[frozenset[str], list[api.Task]]  # by the nodes that they skip

log = get_logger(__name__)


class Scheduler:
    """The leader component that assigns pending tasks to nodes."""

    def __init__(
        self, store: Store, clock: Clock, rng: Random, addresses: AddressPool | None = None
    ) -> None:
        self._store = store
        self._clock = clock
        self._addresses = addresses or AddressPool()
        self._retry = WriteRetry("scheduler", clock, rng)
        self._guard = Guard("Scheduler", store)
        self._removed = RemovedNodes()
        self._reset()

    async def run(self) -> None:
        """Schedule pending tasks, then follow store changes until cancelled."""
        await self._guard.follow(
            self._follow,
            Select(api.Task),
            Select(api.Node),
            Select(ReplicaData),
            Select(Pin, actions={Updated, Deleted}),
            Select(api.Service, actions={Updated, Deleted}, where=self._affects_waiting_tasks),
            Select(api.Volume, where=_is_relevant_volume_event),
        )

    async def schedule_existing(self) -> None:
        """Schedule the tasks that are pending now, and return."""
        await self._load(self._store.view())
        await self._commit(list(self._decide()))

    async def _follow(self, watcher: Watcher) -> None:
        await self._load(self._store.view())
        while True:
            await self._schedule()
            if await self._retry.back_off():
                self._retry_all()
                if not watcher.has_pending:
                    continue
            elif self._out_of_addresses:
                continue  # retry now: other nodes may already be attached to the full network
            for event in await self._next_events(watcher):
                with self._guard:
                    self._observe(event)
            if self._waits.expire():
                self._unassigned.retry_all()

    async def _next_events(self, watcher: Watcher) -> list[Event]:
        """Return the next events, or none if a task's wait for its data ends first."""
        seconds = None if watcher.has_pending else self._waits.seconds_left()
        return await watcher.next_within(seconds, self._clock)

    async def _schedule(self) -> None:
        """Place and commit the due tasks, then sleep for as long as placement took.

        An idle scheduler responds immediately. A busy one leaves half of the event loop's time to
        other components, while new tasks accumulate into larger groups.
        """
        started, committing = self._clock.monotonic(), 0.0
        self._out_of_addresses = False
        batch: list[Decision] = []
        for decision in self._decide():
            batch.append(decision)
            if len(batch) == _DECISIONS_PER_COMMIT:
                committing += await self._commit(batch)
                batch = []
        committing += await self._commit(batch)
        placing = self._clock.monotonic() - started - committing
        await self._clock.sleep(min(placing, _MAX_PAUSE_SECONDS))

    async def _commit(self, batch: Sequence[Decision]) -> float:
        """Commit the decisions, revert any that fail, and return the elapsed seconds."""
        if not batch:
            return 0.0
        started = self._clock.monotonic()
        results = await self._guard.batch([decision.change for decision in batch])
        self._retry.record(results)
        for decision, result in zip(batch, results, strict=True):
            if isinstance(result, SwarmError):
                self._out_of_addresses |= isinstance(result, NoAddressError)
                with self._guard:
                    self._revert(decision)
        self._refresh_holds()
        return self._clock.monotonic() - started

    def _revert(self, decision: Decision) -> None:
        if decision.node is not None:
            self._nodes.remove_task(decision.task.id, decision.node.id)
            self._in_flight.discard(decision.task.id)
        self._holds.touch(decision.task.service_id)
        current = self._store.view().tasks.get(decision.task.id)
        if current is None:
            self._remove_task(decision.task)
        else:
            self._observe_task(current)

    # --- decisions

    def _decide(self) -> Iterator[Decision]:
        self._refresh_holds()
        self._groups = colocation.Groups(self._store.view())
        self._chosen_homes.clear()
        tried: set[str] = set()
        for task_id, ended in self._holds.successors():
            task = self._preassigned.get_if_due(task_id) or self._unassigned.get_if_due(task_id)
            if task is not None:
                tried.add(task_id)
                yield from self._decide_successor(task, ended)

        def take_due(backlog: Backlog) -> Iterator[Sequence[api.Task]]:
            groups = ([task for task in due if task.id not in tried] for due in backlog.take_due())
            return filter(None, groups)

        # These go first, because they cannot run elsewhere.
        yield from self._decide_preassigned(take_due(self._preassigned))
        yield from self._decide_unassigned(take_due(self._unassigned))

    def _decide_successor(self, task: api.Task, ended: api.Task) -> list[Decision]:
        """Offer a task the resources that its replica has kept."""
        self._nodes.remove_task(ended.id, ended.node_id)
        decide = self._decide_preassigned if task.node_id else self._decide_unassigned
        decided = list(decide([[task]]))
        if task.id not in self._in_flight:
            self._nodes.hold(ended)
        elif decided[0].node is not self._nodes.get(ended.node_id):
            self._retry_all()
        return decided

    def _decide_preassigned(self, due: Iterable[Sequence[api.Task]]) -> Iterator[Decision]:
        for group in due:
            yield from self._shut_down_undesired(group)
            for task in filter(is_desired, group):
                with self._guard:
                    yield from self._to_decisions(place_on_node(self._nodes, task), "")

    def _decide_unassigned(self, due: Iterable[Sequence[api.Task]]) -> Iterator[Decision]:
        # Tasks that return to a node go first, because the others can run anywhere.
        movable: list[_Movable] = []
        for group in due:
            yield from self._shut_down_undesired(group)
            movable.append(defaultdict(list))
            with self._guard:
                yield from self._place_on_previous_nodes(group, movable[-1])
        for groups in movable:
            for skipped, group in groups.items():
                with self._guard:
                    for placed in self._place(group, skipped):
                        yield from self._to_decisions(placed, "no suitable node")

    def _place(self, group: Sequence[api.Task], skipped: frozenset[str]) -> Iterable[Placement]:
        now = self._clock.monotonic()
        if not any(map(TaskLabel.REPLACES.is_set, group)):
            return [place(self._nodes, group, now, skipped)]
        replaced = _replaced_tasks(self._store.view(), group[0].service_id)
        return place_in_update(self._nodes, group, replaced, now, skipped)

    def _place_on_previous_nodes(
        self, group: Sequence[api.Task], movable: _Movable
    ) -> Iterator[Decision]:
        """Decide on the tasks that stay with their node, and add the others to `movable`."""
        tx = self._store.view()
        values = options.of_task(group[0])
        if values.data_from:
            self._followed.add(values.data_from)
        service = tx.services.get(group[0].service_id)
        is_tied = bool(values.pin or values.data_from or affinity.has_pins(service))
        is_tied = is_tied or bool(affinity.first_node(tx, group[0]))
        companions = self._groups.of(group[0].service_id)
        is_bound = bool(tasks.node_constraint(group[0].spec))
        for task in filter(is_desired, group):
            if is_bound and (reason := self._removed.explain(tx, task)):
                yield from self._to_decisions(Placement(unassigned=[task], reason=reason), "")
                continue
            preference = (
                affinity.resolve(tx, task) if is_tied or task.annotations.labels else affinity.NONE
            )
            if companions is not None:
                yield from self._place_with(companions, task, preference)
                continue
            stays = preference.node_id or preference.obstacle
            placed = self._place_on_previous_node(tx, task, preference) if stays else None
            if placed is None:
                movable[preference.skipped].append(task)
            else:
                yield from self._to_decisions(placed, "")

    def _place_with(
        self, companions: colocation.Group, task: api.Task, own: affinity.Affinity
    ) -> Iterator[Decision]:
        """Place a task on the node of its group. The first task of a group chooses that node."""
        key = companions.members[0].id
        preference = companions.bind(task, own, self._chosen_homes.get(key, ""))
        stays = preference.node_id or preference.obstacle
        kept = self._place_on_previous_node(companions.tx, task, preference) if stays else None
        for placed in [kept] if kept else self._place([task], preference.skipped):
            if placed.assigned:
                self._chosen_homes.setdefault(key, placed.assigned[0].node.id)
            else:
                self._followed.update(member.id for member in companions.members)
            yield from self._to_decisions(placed, "" if kept else "no suitable node")

    def _place_on_previous_node(
        self, tx: ReadTx, task: api.Task, preference: affinity.Affinity
    ) -> Placement | None:
        """Assign the task to its node or let it wait for that node; return None if it moves."""
        if preference.obstacle:
            return Placement(unassigned=[task], reason=preference.obstacle)
        placed = place_on_node(self._nodes, task, preference.node_id)
        if placed.assigned:
            return placed
        node = self._nodes.get(preference.node_id)
        if node is not None and (reason := _temporary_obstacle(tx, task, node)):
            return replace(placed, reason=reason)
        if preference.pinned:
            reason = affinity.pin_message(
                tx, task, preference.node_id, placed.reason, preference.cause
            )
            return replace(placed, reason=reason)
        if node is not None and (reason := self._waits.hold(tx, task, node.node, placed.reason)):
            return replace(placed, reason=reason)
        return None

    def _shut_down_undesired(self, group: Iterable[api.Task]) -> Iterator[Decision]:
        for task in group:
            if not is_desired(task):
                yield decisions.shut_down(task, self._clock.now())

    def _to_decisions(self, placement: Placement, prefix: str) -> Iterator[Decision]:
        now = self._clock.now()
        for assignment in placement.assigned:
            task_id = assignment.task.id
            self._dequeue(task_id)
            self._in_flight.add(task_id)
            yield decisions.assign(assignment, placement.exclusions, now, self._addresses)
        message = _format_reason(prefix, placement.reason)
        for task in placement.unassigned:
            if TaskCondition.PINNED.is_text(message) or self._should_explain(task):
                decision = decisions.explain(task, message, now)
                if decision is not None:
                    yield decision

    def _should_explain(self, task: api.Task) -> bool:
        """Return False for tasks of a removed service.

        Unlike in SwarmKit, a task of an older spec may stay, as in a canary or paused update.
        Its move depends on the explanation.
        """
        if not task.service_id or not task.HasField("spec_version"):
            return True
        return self._store.view().services.get(task.service_id) is not None

    # --- cluster model

    def _reset(self) -> None:
        self._nodes = NodeSet(self._addresses.full)
        self._holds = Holds(self._nodes)
        self._waits = DataWaits(self._clock)
        self._unassigned = Backlog()
        self._preassigned = Backlog()
        self._preassigned_ids: set[str] = set()  # tasks that were created for a specific node
        self._followed: set[str] = set()  # replicas and service IDs whose node a task waits for
        self._groups = colocation.Groups(self._store.view())
        self._chosen_homes: dict[str, str] = {}  # in this pass, by the ID of a group's first member
        self._out_of_addresses = False  # a node could not be attached to a task's network
        self._in_flight: set[str] = set()  # assigned, but the store event has not arrived yet

    async def _load(self, tx: ReadTx) -> None:
        self._reset()
        for node in tx.nodes.find():
            with self._guard:
                self._nodes.put(node)
        for volume in tx.volumes.find():
            with self._guard:
                self._nodes.volumes.put(volume)
        ended = []
        async for task in iter_cooperatively(tx.tasks.find()):
            with self._guard:
                self._observe_task(task)
                if tasks.is_terminal(task):
                    ended.append(task)
        async for task in iter_cooperatively(sorted(ended, key=tasks.created)):
            with self._guard:
                self._holds.add(tx, task)

    def _refresh_holds(self) -> None:
        for service_id in self._holds.take_changed():
            with self._guard:
                if self._holds.refresh(self._store.view(), service_id):
                    self._retry_all()

    def _affects_waiting_tasks(self, event: Any) -> bool:
        if self._holds.has_service(event.object.id) or event.object.id in self._followed:
            return True
        return isinstance(event, Updated) and _releases_pins(event)

    def _observe(self, event: Event) -> None:
        match event:
            case Updated(api.Task() as task) | Created(api.Task() as task):  # the most frequent
                self._observe_task(task)
            case Deleted(api.Task() as task):
                self._remove_task(task)
            case Deleted(api.Node() as node):
                self._nodes.drop(node.id)
                self._removed.add(node)
                self._reconsider_all()
            case (
                Created(ReplicaData())
                | Updated(api.Service() | ReplicaData() | Pin())
                | Deleted(api.Service() | ReplicaData() | Pin())
            ):
                self._reconsider_all()
            case Deleted(api.Volume() as volume):
                self._nodes.volumes.drop(volume)
                self._reconsider_all()
            case Created(api.Volume() as volume) | Updated(api.Volume() as volume):
                self._nodes.volumes.put(volume)
                self._reconsider_all()
            case Created(api.Node() as node) | Updated(api.Node() as node):
                self._observe_node(node)
            case _:
                pass

    def _observe_task(self, task: api.Task) -> None:
        state = task.status.state
        self._holds.touch(task.service_id)
        if state > _RUNNING:
            has_just_ended = self._nodes.has_task(task) and not self._holds.contains(task)
            if has_just_ended:
                self._record_failure(task)
            self._remove_task(task)
            if has_just_ended:
                self._holds.add(self._store.view(), task)
        elif state > _PENDING:
            self._dequeue(task.id)
            self._in_flight.discard(task.id)
            self._nodes.add_task(task)
            if self._followed and self._followed & {replica_data.name_of(task), task.service_id}:
                self._retry_all()
        elif state == _PENDING and task.id not in self._in_flight:
            self._enqueue(task)

    def _enqueue(self, task: api.Task) -> None:
        if task.node_id:
            self._preassigned_ids.add(task.id)
            self._preassigned.put(task)
        else:
            self._unassigned.put(task)

    def _dequeue(self, task_id: str) -> None:
        self._waits.discard(task_id)
        self._unassigned.drop(task_id)
        self._preassigned.drop(task_id)

    def _remove_task(self, task: api.Task) -> None:
        self._dequeue(task.id)
        self._in_flight.discard(task.id)
        self._preassigned_ids.discard(task.id)
        self._holds.touch(task.service_id)
        if self._nodes.remove_task(task.id, task.node_id):
            self._retry_all()

    def _observe_node(self, node: api.Node) -> None:
        if self._nodes.put(node):
            for task in self._store.view().tasks.find(by.node(node.id)):
                self._observe_task(task)
        self._reconsider_all()

    def _reconsider_all(self) -> None:
        self._holds.touch_all()
        self._retry_all()

    def _retry_all(self) -> None:
        self._followed.clear()
        self._unassigned.retry_all()
        self._preassigned.retry_all()

    def _record_failure(self, task: api.Task) -> None:
        node = self._nodes.get(task.node_id)
        was_scheduled = task.id not in self._preassigned_ids
        if node is None or not was_scheduled or task.status.state not in _FAILED:
            return
        # A missing file does not appear on a retry: make the node the last choice at once.
        weight = MAX_FAILURES if tasks.lacks_prerequisite(task) else 1
        failures = node.record_failure(group_key(task), self._clock.monotonic(), weight)
        if failures == MAX_FAILURES:
            details = fields(node=node.id, service=task.service_id, failures=failures)
            log.warning("deprioritizing node for this service after task failures", extra=details)


def _replaced_tasks(tx: ReadTx, service_id: str) -> dict[str, str]:
    """Return the node of each task that stops once its replacement is prepared, by task ID."""
    ready = tx.tasks.find(by.all_of(by.desired_state(api.TaskState.READY), by.service(service_id)))
    replaced = (tx.tasks.get(TaskLabel.REPLACES.read(task)) for task in ready)
    return {task.id: task.node_id for task in replaced if task is not None}


def _temporary_obstacle(tx: ReadTx, task: api.Task, node: NodeInfo) -> str:
    """Return why the task should wait for its previous node instead of moving, or ""."""
    hostname = node.node.description.hostname or node.id
    if node.node.status.state == api.NodeStatus.State.UNKNOWN and nodes.is_active(node.node):
        return f"waiting for {hostname} to reconnect"
    stopping = node.ready and any(
        other.id in node.tasks and not is_desired(other)
        for other in tx.tasks.find(by.slot(task.service_id, task.slot))
    )
    return f"waiting for the previous process to stop on {hostname}" if stopping else ""


def _releases_pins(event: Any) -> bool:
    if local_data.wait_seconds(event.old) != local_data.wait_seconds(event.object):
        return True
    return affinity.has_pins(event.old) and not affinity.has_pins(event.object)


def _is_relevant_volume_event(event: AnyChange) -> bool:
    """Ignore changes to a volume's publish status, which do not affect scheduling."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object, event.old
    same = new.spec == old.spec and new.volume_info == old.volume_info
    return not same or new.pending_delete != old.pending_delete


def _format_reason(prefix: str, reason: str) -> str:
    if prefix and reason:
        return f"{prefix} ({reason})"
    return prefix or reason
