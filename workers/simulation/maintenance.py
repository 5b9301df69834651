"""An operator that restarts tasks, rebalances and plans, and the invariants for moves."""

from collections.abc import Awaitable, Callable, Iterator
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.maintenance_pb2 import (
    PlanRequest,
    RebalanceRequest,
    ReplaceTasksRequest,
    TaskChange,
)
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.errors import SwarmError
from swarmd.rules.lifecycle import moves
from swarmd.rules.settings import options
from swarmd.store import Store
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.features.maintenance import forecast
from workers.manager.features.maintenance.server import MaintenanceApi
from workers.simulation import coverage, model
from workers.simulation.invariants import Violations, describe_task
from workers.simulation.model import ClusterModel

_MIN_TIMEOUT_SECONDS: Final = 600.0
_START_FIRST: Final = api.UpdateConfig.UpdateOrder.START_FIRST


class Operator:
    """A client of one leader's Maintenance service. Errors are traced and not retried."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: Random,
        trace: Callable[[str], None],
        report_violation: Callable[[str, str], None],
    ) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._trace = trace
        self._report_violation = report_violation
        self._api = MaintenanceApi(store, clock, rng)

    async def act(self, action: Callable[[], Awaitable[None]] | None = None) -> None:
        """Perform one action, which is random by default."""
        try:
            await (action or self._rng.choice((self.restart_task, self.rebalance, self.plan)))()
        except SwarmError as error:
            self._trace(f"operator: request failed: {error}")

    async def restart_task(self) -> None:
        if candidates := list(filter(tasks.is_wanted, self._store.view().tasks.find())):
            task = self._rng.choice(candidates)
            self._trace(f"operator: restarts {describe_task(task)}")
            await self._api.ReplaceTasks(ReplaceTasksRequest(task_ids=[task.id]), None)

    async def rebalance(self) -> None:
        planned = (await self._api.Rebalance(RebalanceRequest(), None)).moves
        self._trace(f"operator: rebalances {' '.join(move.task_id[:6] for move in planned)}")
        if planned:
            coverage.evaluate("rebalance")
        if len({move.task_id for move in planned}) < len(planned):
            self._report_violation("rebalance", "a task is moved twice")
        sources = {(move.service_id, move.from_node_id) for move in planned}
        for move in planned:
            if (move.service_id, move.to_node_id) in sources:
                message = f"{move.service_name} moves both to and from {move.to_node_id[:6]}"
                self._report_violation("rebalance", message)

    async def plan(self) -> None:
        tx, rng = self._store.view(), self._rng
        request, node_id = PlanRequest(), rng.choice(tx.nodes.find()).id
        rng.choice((request.drained_node_ids, request.lost_node_ids)).append(node_id)
        if scalable := list(filter(services.is_replicated, tx.services.find())):
            request.replicas[rng.choice(scalable).id] = rng.randrange(6)
        self._trace(f"operator: plans {' '.join(str(request).split())}")
        snapshot = forecast.Snapshot.capture(self._store)
        # The servicer uses a thread, which the virtual event loop does not have.
        response = await forecast.forecast(snapshot, request, self._clock, rng)
        coverage.evaluate("plan")
        for message in _check_plan(snapshot, node_id, list(response.changes)):
            self._report_violation("plan", message)


def _check_plan(
    snapshot: forecast.Snapshot, node_id: str, changes: list[TaskChange]
) -> Iterator[str]:
    by_id = {node.id: node for node in snapshot.objects["node"]}
    for change in changes:
        destination = by_id.get(change.to_node_id)
        if destination and (destination.id == node_id or not model.takes_tasks(destination)):
            yield f"{change.service_name}.{change.slot} goes to unavailable {destination.id[:6]}"
    service_ids = {service.id for service in snapshot.objects["service"]}
    live = [
        task
        for task in snapshot.objects["task"]
        if task.service_id in service_ids and model.is_desired(task) and not tasks.is_terminal(task)
    ]
    replicas = [(task.service_id, moves.slot_of(task)) for task in live]
    reported = {change.task_id for change in changes}
    for task, replica in zip(live, replicas, strict=True):
        is_affected = task.node_id == node_id and tasks.is_running(task)
        if is_affected and replicas.count(replica) == 1 and task.id not in reported:
            yield f"{describe_task(task)} is missing from the plan"


def check_task(
    cluster: ClusterModel, task: api.Task, old: api.Task | None, now: float
) -> Violations:
    """Check a new task, or an update to one, against the model before the change."""
    service = cluster.services.get(task.service_id)
    if service is None:
        return
    if old is None:
        yield from _check_replacement(cluster, service, task)
        return
    if model.is_desired(old) and task.desired_state == api.TaskState.SHUTDOWN:
        yield from _check_stop(cluster, service, task, now)
    if TaskLabel.MOVE_TO.is_set(task) and not TaskLabel.MOVE_TO.is_set(old):
        coverage.evaluate("rebalance")
        if options.of_service(service.spec).pin:
            yield "rebalance", f"{describe_task(task)} is pinned"


def _check_replacement(cluster: ClusterModel, service: api.Service, task: api.Task) -> Violations:
    source = cluster.tasks.get(moves.source_id(task))
    if source is None:
        return
    coverage.evaluate("moves")
    if task.spec != source.spec and is_dirty(service, source, cluster.nodes.get(source.node_id)):
        yield "moves", f"{describe_task(task)} has another version than {describe_task(source)}"
    limit = cluster.max_parallelism[service.id]
    pairs = [
        key
        for key in cluster.slots
        if key[0] == service.id and key != cluster.slot_key(task)
        if moves.find_pair(cluster.slot(key))
    ]
    if model.is_desired(source) and len(pairs) >= limit:
        yield "moves", f"{describe_task(task)} exceeds the parallelism of {limit}"


def _check_stop(
    cluster: ClusterModel, service: api.Service, task: api.Task, now: float
) -> Violations:
    """Check that start-first keeps a running task while its replacement is starting."""
    if service.spec.update.order != _START_FIRST or services.rolling_back(service):
        return
    if not tasks.is_running(task) or cluster.is_lost(task.node_id):
        return
    for new in cluster.slot_peers(task):
        is_current = moves.source_id(new) == task.id and new.spec_version == service.spec_version
        is_starting = model.is_desired(new) and model.ASSIGNED <= new.status.state < model.RUNNING
        exemptions = {
            "began as stop-first": model.replaced_id(new),
            "target unavailable": not model.takes_tasks(cluster.nodes.get(new.node_id, api.Node())),
            "drain timed out": now >= _MIN_TIMEOUT_SECONDS,
        }
        if is_current and is_starting and coverage.applies("moves", exemptions):
            yield "moves", f"{describe_task(task)} stops before {describe_task(new)} runs"


def find_unfinished(cluster: ClusterModel) -> Iterator[str]:
    """Yield the moves that have not ended."""
    for task in filter(tasks.is_wanted, cluster.tasks.values()):
        if reason := moves.reason(task, cluster.nodes.get(task.node_id)):
            yield f"{describe_task(task)} awaits a {reason}"
