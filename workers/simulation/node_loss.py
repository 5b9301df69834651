"""Random node-loss policies, and the invariants of the policies and the rescheduling pause."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.conditions import NodeCondition, TaskCondition
from swarmd.api.protos.node_loss_pb2 import Pause
from swarmd.api.task_labels import TaskLabel, predecessor_id
from swarmd.rules.lifecycle import node_loss
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import NodeLoss
from swarmd.store import Created, ReadTx, Updated
from workers.manager.common.placement import fit
from workers.simulation import coverage
from workers.simulation.engine import Process
from workers.simulation.invariants import Violations, describe_task
from workers.simulation.model import ClusterModel

_POLICY: Final = options.OPTIONS["node_loss"].label
_DELAY: Final = options.OPTIONS["node_loss_delay"].label
_LEASE: Final = options.OPTIONS["node_loss_lease"].label
_FOR_JOBS: Final[Sequence[dict[str, str]]] = (
    {_POLICY: NodeLoss.AT_MOST_ONE},
    {_POLICY: NodeLoss.AT_MOST_ONE, _LEASE: "10s"},
    {_DELAY: "0s"},
    {_POLICY: NodeLoss.REPLACE},
)
_FOR_SERVICES: Final[Sequence[dict[str, str]]] = (
    *_FOR_JOBS,
    {_POLICY: NodeLoss.NEVER},
    {_DELAY: "10s"},
)
_POLICY_PROBABILITY: Final = 0.35


def choose_policy(rng: Random, spec: api.ServiceSpec) -> None:
    """Add a random node-loss policy to some specs."""
    if rng.random() < _POLICY_PROBABILITY:
        is_job = services.is_job(api.Service(spec=spec))
        spec.annotations.labels.update(rng.choice(_FOR_JOBS if is_job else _FOR_SERVICES))


def check_start(cluster: ClusterModel, task: api.Task, running: Iterable[Process]) -> Violations:
    """Check that no other process of its replica runs on any host when a leased task starts."""
    if not node_loss.lease_seconds(task):
        return
    coverage.evaluate("at-most-one")
    for other in (process.task for process in running if process.task.id != task.id):
        if other.service_id != task.service_id or cluster.slot_key(other) != cluster.slot_key(task):
            continue
        # A task from before the option was set only counts if the manager knows that it may run.
        stored = cluster.tasks.get(other.id)
        is_older = stored is not None and stored.spec_version.index < task.spec_version.index
        # A service that has just become a migration finishes its update in the usual order.
        is_older = is_older and (tasks.belongs_to_job(task) or not TaskLabel.EXCLUSIVE.read(task))
        if node_loss.lease_seconds(other) or (stored and is_older and tasks.is_assigned(stored)):
            yield "at-most-one", f"{describe_task(task)} starts while {other.id[:6]} is running"
        else:
            coverage.exempt("at-most-one", "predecessor without a lease")


class ChangeChecker:
    """Checks the changes of one leader before they are committed."""

    def __init__(self) -> None:
        self._down_since: dict[str, float] = {}

    def check(self, tx: ReadTx, events: Sequence[Any]) -> Violations:
        """Check the events of one change. `tx` includes them."""
        now = asyncio.get_running_loop().time()
        for event in events:
            obj = event.object
            if isinstance(obj, Pause) and isinstance(event, Created):
                coverage.evaluate("paused")
                if not len(obj.node_ids) > max(1, obj.total_nodes / 2):
                    yield "paused", node_loss.describe_pause(obj, 0.0)
            elif isinstance(obj, api.Node) and isinstance(event, Updated):
                if nodes.is_down(obj) and not nodes.is_down(event.old):
                    self._down_since[obj.id] = now
            elif isinstance(obj, api.Task) and _is_restarted(event, events):
                yield from self._check_restart(tx, event.old, now)

    def _check_restart(self, tx: ReadTx, task: api.Task, now: float) -> Violations:
        node, service = tx.nodes.get(task.node_id), tx.services.get(task.service_id)
        if node is None or service is None or not nodes.is_down(node) or nodes.is_drained(node):
            return
        replaced = tx.tasks.get(predecessor_id(task))
        exemptions = {
            "global service": services.is_per_node(service),
            "node is ineligible": not fit.satisfies(service.spec.task, node),
            # The old task of an update or move is still the replica that the policy keeps.
            "unfinished replacement": replaced is not None and tasks.is_wanted(replaced),
        }
        if not coverage.applies("kept", exemptions):
            return
        coverage.evaluate("paused")
        if len(tx.pauses):
            yield "paused", f"{describe_task(task)} is replaced during a pause"
        values = options.of_service(service.spec)
        has_default = _DELAY not in service.spec.annotations.labels
        is_exempt = values.node_loss is not NodeLoss.REPLACE or (
            has_default and nodes.announced_shutdown(node)
        )
        delay = 0.0 if is_exempt else values.node_loss_delay
        if has_default and NodeCondition.MISSED_HEARTBEATS.holds(node.status):
            delay /= 3  # two of the three heartbeat periods passed before the node was down
        is_early = now < self._down_since.get(node.id, -float("inf")) + delay
        if values.node_loss is NodeLoss.NEVER or is_early:
            yield "kept", f"{describe_task(task)} is replaced against its node-loss policy"


def find_differences(tx: ReadTx) -> Iterator[str]:
    """Yield what must not remain once the faults have stopped."""
    if len(tx.pauses):
        yield "rescheduling is still paused"
    for lease in tx.leases.find():
        task = tx.tasks.get(lease.task_id)
        if task is None or tasks.is_terminal(task):
            yield f"lease {lease.id} outlives its task"
    for task in tx.tasks.find():
        if tasks.is_wanted_job(task) and TaskCondition.KEPT.holds(task.status):
            yield f"{describe_task(task)} is still {task.status.err}"


def _is_restarted(event: Any, events: Sequence[Any]) -> bool:
    """Return whether a change replaces a task that may be running, other than for an update."""
    if not isinstance(event, Updated) or tasks.is_wanted_job(event.object):
        return False
    may_run = tasks.is_assigned(event.old) and event.old.desired_state > api.TaskState.READY
    return may_run and any(
        isinstance(other, Created)
        and isinstance(other.object, api.Task)
        and TaskLabel.RESTART_ATTEMPT.is_set(other.object)
        for other in events
    )
