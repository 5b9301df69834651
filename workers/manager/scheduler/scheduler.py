"""Scheduler.run: pending tasks become committed decisions."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.clock import Clock, iter_cooperatively
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.store import Created, Deleted, Event, ReadTx, Select, Store, Updated, Watcher, by
from swarmd.store.events import AnyChange
from workers.manager.ipam.address_pool import AddressPool, NoAddressError
from workers.manager.placement import affinity
from workers.manager.scheduler import decisions
from workers.manager.scheduler.backlog import Backlog
from workers.manager.scheduler.decisions import Decision
from workers.manager.scheduler.node_info import MAX_FAILURES, NodeInfo, group_key, is_desired
from workers.manager.scheduler.node_set import NodeSet
from workers.manager.scheduler.placement import Placement, place, place_on_node

_PENDING: Final = api.TaskState.PENDING
_RUNNING: Final = api.TaskState.RUNNING
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_COMMIT_DECISIONS: Final = 2_000  # commit at this many, so that agents start before all is planned
_LONGEST_PAUSE_SECONDS: Final = 1.0

_Movable = defaultdict[frozenset[str], list[api.Task]]  # by the nodes that they skip

log = get_logger(__name__)


class Scheduler:
    """Gives pending tasks their nodes, for as long as this manager leads."""

    def __init__(
        self, store: Store, clock: Clock, random: Random, addresses: AddressPool | None = None
    ) -> None:
        self._store = store
        self._clock = clock
        self._addresses = addresses or AddressPool()
        self._forget_all()

    async def run(self) -> None:
        """Schedule what is pending, then whatever comes, until cancelled."""
        await self._store.follow(
            self._follow,
            Select(api.Task),
            Select(api.Node),
            Select(api.Service, actions={Deleted}),
            Select(api.Service, actions={Updated}, where=_releases_pins),
            Select(api.Volume, where=_concerns_us),
        )

    async def _follow(self, watcher: Watcher) -> None:
        await self._load(self._store.view())
        while True:
            await self._schedule()
            if self._is_short:
                continue  # the same tasks again: other nodes may be on those networks
            for event in await watcher.next():
                self._observe(event)

    async def _schedule(self) -> None:
        """Place and commit what is due, then pause for as long as placing took.

        So an idle scheduler answers at once, and a busy one leaves half of the time to others,
        while what comes in gathers to larger groups.
        """
        begun, committing = self._clock.monotonic(), 0.0
        self._is_short = False
        batch: list[Decision] = []
        for decision in self._decide():
            batch.append(decision)
            if len(batch) == _COMMIT_DECISIONS:
                committing += await self._commit(batch)
                batch = []
        committing += await self._commit(batch)
        placing = self._clock.monotonic() - begun - committing
        await self._clock.sleep(min(placing, _LONGEST_PAUSE_SECONDS))

    async def _commit(self, batch: Sequence[Decision]) -> float:
        """Commit the decisions, take back those that no longer hold; gives the seconds it took."""
        if not batch:
            return 0.0
        begun = self._clock.monotonic()
        results = await self._store.batch([decision.change for decision in batch])
        for decision, result in zip(batch, results, strict=True):
            if isinstance(result, SwarmError):
                self._is_short |= isinstance(result, NoAddressError)
                self._take_back(decision)
        return self._clock.monotonic() - begun

    def _take_back(self, decision: Decision) -> None:
        if decision.node is not None:
            self._nodes.remove_task(decision.task.id, decision.node.id)
            self._in_flight.discard(decision.task.id)
        current = self._store.view().tasks.get(decision.task.id)
        if current is None:
            self._end_task(decision.task)
        else:
            self._observe_task(current)

    # --- what to do about each group

    def _decide(self) -> Iterator[Decision]:
        for group in self._preassigned.take_due():  # they have nowhere else to go
            yield from self._end_unwanted(group)
            for task in filter(is_desired, group):
                yield from self._carry_out(place_on_node(self._nodes, task), "")
        # Replacements go first, so that other tasks do not take the resources they left behind.
        movable: list[_Movable] = []
        for group in self._unassigned.take_due():
            yield from self._end_unwanted(group)
            movable.append(defaultdict(list))
            yield from self._place_on_previous_nodes(group, movable[-1])
        for groups in movable:
            for skipped, group in groups.items():
                placed = place(self._nodes, group, self._clock.monotonic(), skipped)
                yield from self._carry_out(placed, "no suitable node")

    def _place_on_previous_nodes(
        self, group: Sequence[api.Task], movable: _Movable
    ) -> Iterator[Decision]:
        """Decide on the tasks that stay with their node, and add the others to `movable`."""
        tx = self._store.view()
        has_pins = affinity.has_pins(tx.services.get(group[0].service_id))
        for task in filter(is_desired, group):
            wants = (
                affinity.resolve(tx, task) if has_pins or task.annotations.labels else affinity.NONE
            )
            placed = self._place_on_previous_node(tx, task, wants) if wants.node_id else None
            if placed is None:
                movable[wants.skipped].append(task)
            else:
                yield from self._carry_out(placed, "")

    def _place_on_previous_node(
        self, tx: ReadTx, task: api.Task, wants: affinity.Affinity
    ) -> Placement | None:
        """Assign the task to its node or let it wait for that node; return None if it moves."""
        placed = place_on_node(self._nodes, task, wants.node_id)
        if placed.assigned:
            return placed
        node = self._nodes.get(wants.node_id)
        if node is not None and (reason := _temporary_obstacle(tx, task, node)):
            return replace(placed, reason=reason)
        if wants.pinned:
            reason = affinity.pin_message(tx, task, wants.node_id, placed.reason)
            return replace(placed, reason=reason)
        return None

    def _end_unwanted(self, group: Iterable[api.Task]) -> Iterator[Decision]:
        for task in group:
            if not is_desired(task):
                yield decisions.shut_down(task, self._clock.now())

    def _carry_out(self, placement: Placement, prefix: str) -> Iterator[Decision]:
        now = self._clock.now()
        for assignment in placement.assigned:
            task_id = assignment.task.id
            self._wait_no_longer(task_id)
            self._in_flight.add(task_id)
            yield decisions.assign(assignment, placement.exclusions, now, self._addresses)
        sentence = _sentence(prefix, placement.reason)
        for task in placement.unassigned:
            if sentence.startswith(tasks.PINNED_TO) or self._is_worth_a_word(task):
                decision = decisions.explain(task, sentence, now)
                if decision is not None:
                    yield decision

    def _is_worth_a_word(self, task: api.Task) -> bool:
        """Tasks of a service that is gone, or of a spec that is replaced, wait in silence."""
        if not task.service_id or not task.HasField("spec_version"):
            return True
        service = self._store.view().services.get(task.service_id)
        return service is not None and service.spec_version.index <= task.spec_version.index

    # --- the picture of the cluster

    def _forget_all(self) -> None:
        self._nodes = NodeSet(self._addresses.full)
        self._unassigned = Backlog()
        self._preassigned = Backlog()
        self._of_given_node: set[str] = set()  # tasks that came with their node: not our choice
        self._is_short = False  # a node did not get the address that a task needs there
        self._in_flight: set[str] = set()  # assigned, but the event that says so is still to come

    async def _load(self, tx: ReadTx) -> None:
        self._forget_all()
        for node in tx.nodes.find():
            self._nodes.put(node)
        for volume in tx.volumes.find():
            self._nodes.volumes.put(volume)
        async for task in iter_cooperatively(tx.tasks.find()):
            self._observe_task(task)

    def _observe(self, event: Event) -> None:
        match event:
            case Deleted(api.Task() as task):
                self._end_task(task)
            case Deleted(api.Node() as node):
                self._nodes.drop(node.id)
            case Deleted(api.Service() as service):
                self._nodes.evict_service(service.id)
            case Updated(api.Service()):
                self._retry_all()
            case Deleted(api.Volume() as volume):
                self._nodes.volumes.drop(volume)
                self._retry_all()
            case Created(api.Volume() as volume) | Updated(api.Volume() as volume):
                self._nodes.volumes.put(volume)
                self._retry_all()
            case Created(api.Task() as task) | Updated(api.Task() as task):
                self._observe_task(task)
            case Created(api.Node() as node) | Updated(api.Node() as node):
                self._observe_node(node)
            case _:
                pass

    def _observe_task(self, task: api.Task) -> None:
        state = task.status.state
        if state > _RUNNING:
            self._remember_failure(task)
            self._end_task(task)
        elif state > _PENDING:
            self._wait_no_longer(task.id)
            self._in_flight.discard(task.id)
            self._nodes.add_task(task)
        elif state == _PENDING and task.id not in self._in_flight:
            self._wait(task)

    def _wait(self, task: api.Task) -> None:
        if task.node_id:
            self._of_given_node.add(task.id)
            self._preassigned.put(task)
        else:
            self._unassigned.put(task)

    def _wait_no_longer(self, task_id: str) -> None:
        self._unassigned.drop(task_id)
        self._preassigned.drop(task_id)

    def _end_task(self, task: api.Task) -> None:
        self._wait_no_longer(task.id)
        self._in_flight.discard(task.id)
        self._of_given_node.discard(task.id)
        if self._nodes.remove_task(task.id, task.node_id):
            self._retry_all()

    def _observe_node(self, node: api.Node) -> None:
        if self._nodes.put(node):
            for task in self._store.view().tasks.find(by.node(node.id)):
                self._observe_task(task)
        self._retry_all()

    def _retry_all(self) -> None:
        self._unassigned.retry_all()
        self._preassigned.retry_all()

    def _remember_failure(self, task: api.Task) -> None:
        node = self._nodes.get(task.node_id)
        ours = self._nodes.has_task(task) and task.id not in self._of_given_node
        if node is None or not ours or task.status.state not in _FAILED:
            return
        # A missing file does not appear on a retry: make the node the last choice at once.
        weight = MAX_FAILURES if tasks.lacks_prerequisite(task) else 1
        failures = node.record_failure(group_key(task), self._clock.monotonic(), weight)
        if failures == MAX_FAILURES:
            details = fields(node=node.id, service=task.service_id, failures=failures)
            log.warning(
                "node is the last choice for this service after its failures", extra=details
            )


def _temporary_obstacle(tx: ReadTx, task: api.Task, node: NodeInfo) -> str:
    """Return why the task should wait for its previous node instead of moving, or ""."""
    hostname = node.node.description.hostname or node.id
    if node.node.status.state == api.NodeStatus.State.UNKNOWN and nodes.is_active(node.node):
        return f"waiting for {hostname} to reconnect"
    stopping = node.ready and any(
        other.id in node.tasks and not is_desired(other)
        for other in tx.tasks.find(by.slot(task.service_id, task.slot))
    )
    return f"waiting for the previous task to stop on {hostname}" if stopping else ""


def _releases_pins(event: Any) -> bool:
    return affinity.has_pins(event.old) and not affinity.has_pins(event.object)


def _concerns_us(event: AnyChange) -> bool:
    """Where a volume is being published decides nothing that is not known from its tasks."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object, event.old
    same = new.spec == old.spec and new.volume_info == old.volume_info
    return not same or new.pending_delete != old.pending_delete


def _sentence(prefix: str, reason: str) -> str:
    if prefix and reason:
        return f"{prefix} ({reason})"
    return prefix or reason
