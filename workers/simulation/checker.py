"""Checks every commit and process event. The first violation ends the run."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.rules import defaults
from swarmd.rules.lifecycle import breakers
from swarmd.store import Committed, Created, Deleted, Event, Select, Store, Updated
from workers.agent.tasks import boots
from workers.simulation import coverage, deployment_checks, invariants, maintenance, release_checks
from workers.simulation.disk import Disk
from workers.simulation.engine import GRACE_SECONDS, Process
from workers.simulation.invariants import Violations, describe_task
from workers.simulation.model import READY, ClusterModel, addresses, release_of

NO_TASK: Final = -1
_EXIT_STATES: Final = frozenset(
    {api.TaskState.COMPLETE, api.TaskState.SHUTDOWN, api.TaskState.FAILED}
)
_UNASSIGNED_STATES: Final = frozenset({api.TaskState.NEW, api.TaskState.PENDING})
_AFTER_RESTORE: Final = ("alive", "data", "data-kept")
_KINDS: Final = (
    api.Task,
    api.Service,
    api.Node,
    api.Network,
    Breaker,
    Pin,
    Deployment,
    ReplicaData,
)
Transition = tuple[str, int, int]


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated invariant, with a description and the simulated time."""

    invariant: str
    message: str
    seconds: float

    def __str__(self) -> str:
        return f"{self.invariant}: {self.message} (at {self.seconds:.3f} s)"


class Checker:
    """The observer of managers and hosts that verifies the invariants."""

    def __init__(self, disk: Disk, trace: Callable[[str], None]) -> None:
        self.cluster = ClusterModel()
        self.transitions: Counter[Transition] = Counter()
        """Task state transitions, counted by (actor, old state, new state). See NO_TASK."""
        self.violated: asyncio.Future[Violation] = asyncio.get_running_loop().create_future()
        self.commits = 0
        self.breaker_openings = 0
        """The number of times that a circuit breaker opened."""
        self.stopped_as_unhealthy: set[str] = set()
        self.is_restored = False
        """Whether the store has returned to a backup, which breaks the other invariants."""
        self._disk = disk
        self._trace = trace
        self._actors: dict[tuple[str, int], str] = {}
        self._written: dict[str, api.Task] = {}
        self._changed: set[tuple[type, str]] = set()  # by the current transaction
        self._starts: dict[str, None] = {}
        self._allocated: dict[str, None] = {}
        self._started: set[str] = set()
        self._running: dict[str, str] = {}
        self._local_attempts: dict[str, int] = {}  # has every task that its agent restarted
        self._interrupted: set[str] = set()

    @property
    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def report_violation(self, invariant: str, message: str) -> None:
        if self.is_restored and invariant not in _AFTER_RESTORE:
            return
        self._trace(f"VIOLATION {invariant}: {message}")
        if not self.violated.done():
            self.violated.set_result(Violation(invariant, message, self.now))

    # --- manager events

    def on_load(self, store: Store) -> None:
        """Compare a new manager's store with the model. Only the last commit may differ."""
        self._actors.clear()
        view = store.view()
        durable: dict[tuple[str, str], Any] = {
            (type(obj).DESCRIPTOR.name.lower(), obj.id): obj
            for table in (view.nodes, view.services, view.tasks, view.networks, view.breakers)
            for obj in table.find()
        }
        cluster = self.cluster
        cluster.pins = {pin.id: pin for pin in view.pins.find()}
        cluster.data = {record.id: record for record in view.data.find()}
        for task in list(cluster.tasks.values()) if self.is_restored else ():
            self._apply(Deleted(task), "unknown")  # It may have returned to before its assignment.
        known = (cluster.nodes, cluster.services, cluster.tasks, cluster.networks, cluster.breakers)
        for obj in [obj for kind in known for obj in kind.values()]:
            self._compare(obj, durable)
        for obj in durable.values():
            self._apply(Created(obj), "unknown")
        self._check_written(observed=False)

    def _compare(self, obj: Any, durable: dict[tuple[str, str], Any]) -> None:
        key = type(obj).DESCRIPTOR.name.lower(), obj.id
        stored = durable.pop(key, None)
        lost = stored is None or stored.meta.version.index < obj.meta.version.index
        in_doubt = lost and key in self._disk.last_written
        if coverage.applies("durable", {"last commit before a crash": in_doubt}) and lost:
            self.report_violation("durable", f"{key[0]} {obj.id} was committed but has been lost")
        if stored is None:
            self._apply(Deleted(obj), "unknown")
        elif stored.meta.version.index != obj.meta.version.index:
            self._apply(Updated(stored, obj), "unknown")

    def on_change(self, actor: str, events: Sequence[Any]) -> None:
        for event in events:
            if type(event.object) in _KINDS:
                version = NO_TASK if isinstance(event, Deleted) else event.object.meta.version.index
                self._actors[event.object.id, version] = actor

    async def follow(self, store: Store) -> None:
        async with store.watch(*map(Select, _KINDS)) as watcher:
            async for events in watcher:
                self._handle_events(events)

    def _handle_events(self, events: Iterable[Event]) -> None:
        for event in events:
            if isinstance(event, Committed):
                self.commits += 1
                self._check_written()
                continue
            obj = event.object
            version = NO_TASK if isinstance(event, Deleted) else obj.meta.version.index
            self._apply(event, self._actors.pop((obj.id, version), "unknown"))

    # --- checks per change

    def _apply(self, event: Any, actor: str) -> None:
        obj = event.object
        before = obj if isinstance(event, Deleted) else getattr(event, "old", None)
        after = None if isinstance(event, Deleted) else obj
        self.cluster.update_addresses(before, after)
        self._allocated.update(dict.fromkeys(addresses(after)))
        if isinstance(event, Updated) and (type(obj), obj.id) not in self._changed:
            self._report_all(invariants.check_version(obj, event.old))
        self._changed.add((type(obj), obj.id))
        if isinstance(obj, api.Task):
            self._check_move(after, before, actor)
            self._apply_task(event, obj, actor)
        elif isinstance(obj, api.Service):
            self._apply_service(event, obj, actor)
        elif isinstance(obj, Breaker):
            self._apply_breaker(event, obj, actor)
        elif isinstance(obj, Deployment):
            text = obj.cause if after else "is deleted"
            self._trace(f"{actor}: {deployment_checks.describe(obj)} {text}".rstrip())
        elif isinstance(obj, Pin | ReplicaData):
            self._apply_location(event, obj, actor)
        elif isinstance(obj, api.Network):
            self._apply_network(event, obj)
        elif isinstance(event, Deleted):
            self._trace(f"{actor}: node {obj.id[:6]} is removed")
            self.cluster.nodes.pop(obj.id, None)
        else:
            self.cluster.nodes[obj.id] = obj

    def _apply_service(self, event: Any, service: api.Service, actor: str) -> None:
        if isinstance(event, Deleted):
            self.cluster.note_cleared()
            self.cluster.services.pop(service.id, None)
            return
        if isinstance(event, Updated):
            self._report_all(invariants.check_service_change(actor, service, event.old))
            if actor in invariants.CLIENTS:
                self._report_all(release_checks.check_user_change(self.cluster, service, event.old))
            if event.old.update_status != service.update_status:
                message = service.update_status.message or "no update"
                self._trace(f"{actor}: {service.spec.annotations.name}: {message}")
        self.cluster.put_service(service)

    def _apply_location(self, event: Any, obj: Pin | ReplicaData, actor: str) -> None:
        table: dict[str, Any] = self.cluster.pins if isinstance(obj, Pin) else self.cluster.data
        table[obj.id] = obj
        if isinstance(event, Deleted):
            del table[obj.id]
        elif isinstance(obj, ReplicaData):
            copies = [
                f"{copy.hostname} (stale)" if copy.stale else copy.hostname for copy in obj.copies
            ]
            move = f"{obj.move.State.Name(obj.move.state)} {obj.move.error}".rstrip()
            self._trace(f"{actor}: {obj.id}: home {obj.home.hostname}, {copies}, move {move}")

    def _apply_network(self, event: Any, network: api.Network) -> None:
        self.cluster.networks.pop(network.id, None)
        if not isinstance(event, Deleted):
            self._report_all(invariants.check_network(self.cluster, network))
            self.cluster.networks[network.id] = network

    def _apply_breaker(self, event: Any, breaker: Breaker, actor: str) -> None:
        if isinstance(event, Deleted):
            self.cluster.breakers.pop(breaker.id, None)
            return
        message = breakers.describe(breaker, times.seconds(breaker.meta.updated_at))
        self._trace(f"{actor}: {breaker.id[:6]}: {message or f'breaker closed: {breaker.reason}'}")
        before = self.cluster.breakers.get(breaker.id)
        self.breaker_openings += breakers.is_open(breaker) and not breakers.is_open(before)
        self.cluster.breakers[breaker.id] = breaker

    def _apply_task(self, event: Any, task: api.Task, actor: str) -> None:
        cluster, old = self.cluster, getattr(event, "old", None)
        before = NO_TASK if isinstance(event, Created) else (old or task).status.state
        after = NO_TASK if isinstance(event, Deleted) else task.status.state
        if before != after:
            self.transitions[actor, before, after] += 1
        if before != after or old is None or old.desired_state != task.desired_state:
            suffix = " is deleted" if isinstance(event, Deleted) else ""
            self._trace(f"{actor}: {describe_task(task)}{suffix} {task.status.err}".rstrip())
        if isinstance(event, Deleted):
            self._check_exited(task, "deleted")
            cluster.drop_task(task)
            self._written.pop(task.id, None)
            return
        if old is not None:
            self._report_all(invariants.check_task_change(cluster, task, old))
        elif isinstance(event, Created):
            self._report_all(invariants.check_first_batch(cluster, task, self.now))
        if TaskCondition.MISSING_PAYLOAD.holds(task.status):
            self.report_violation("given", f"{describe_task(task)}: {task.status.err}")
        if actor == "Dispatcher" and task.status.state in _EXIT_STATES and before != after:
            self._check_exited(task, "reported as exited")
        waited = old is not None and old.desired_state == READY
        cluster.put_task(task, self.now)
        self._written[task.id] = task
        is_new = old is None and not tasks.has_completed(task)  # A rollback may have skipped it.
        may_start = task.desired_state in (api.TaskState.RUNNING, api.TaskState.COMPLETE)
        if may_start and (is_new or waited):
            self._starts[task.id] = None
            if actor != "unknown":
                self._report_all(release_checks.check_dependencies(cluster, task))
                self._report_all(release_checks.check_start(cluster, task))
            release = release_of(task)
            cluster.cleared.update((name, release) for name in cluster.needs.get(release, ()))

    def _check_move(self, task: api.Task | None, old: api.Task | None, actor: str) -> None:
        if task is not None and actor != "unknown":  # otherwise, several commits may be merged
            self._report_all(maintenance.check_task(self.cluster, task, old, self.now))
            if old is None:
                self._report_all(release_checks.check_new_task(self.cluster, task))

    def _check_exited(self, task: api.Task, action: str) -> None:
        """Check that a finished task has no process. Rejected and orphaned tasks are exempt."""
        if task.status.state == api.TaskState.COMPLETE and task.id in self._interrupted:
            self.report_violation(
                "shutdown", f"{describe_task(task)} was stopped by a node shutdown"
            )
        # After a local restart, the report may be about an earlier run.
        if not coverage.applies("ended", {"restarted locally": task.id in self._local_attempts}):
            return
        if task.id in self.stopped_as_unhealthy and task.status.state in _EXIT_STATES:
            coverage.evaluate("unhealthy")
            if task.status.state != api.TaskState.FAILED:
                self.report_violation("unhealthy", f"{describe_task(task)} has not failed")
            if task.id in self._running and defaults.stop_grace(task.spec) > GRACE_SECONDS:
                coverage.exempt("ended", "hung task is replaced early")
                return
        if task.id in self._running and task.status.state in _EXIT_STATES | _UNASSIGNED_STATES:
            self.report_violation(
                "ended", f"{describe_task(task)} is {action} while its process is running"
            )

    # --- checks per commit

    def _check_written(self, *, observed: bool = True) -> None:
        """Check the objects that the last commit wrote.

        If `observed` is False, the changes may span several commits, so the circuit breaker state
        at the time of each start is unknown.
        """
        self._changed.clear()
        written, self._written = self._written, {}
        allocated, self._allocated = self._allocated, {}
        self._report_all(invariants.check_addresses(self.cluster, allocated))
        starts, self._starts = self._starts, {}
        for task in written.values():
            self._report_all(invariants.check_commit(self.cluster, task))
        for task_id in starts:
            task_or_none = self.cluster.tasks.get(task_id)
            if task_or_none is not None:
                since = self.cluster.created_at[task_id]
                self._report_all(
                    invariants.check_start(self.cluster, task_or_none, self.now, since)
                )
                if observed:
                    self._report_all(invariants.check_breaker(self.cluster, task_or_none))
                elif task_or_none.service_id in self.cluster.breakers:
                    coverage.exempt("held", "hidden by a crash")

    def _report_all(self, violations: Violations) -> None:
        for invariant, message in violations:
            self.report_violation(invariant, message)

    # --- host events

    def process_started(self, node_id: str, task_id: str) -> None:
        self._trace(f"host {node_id[:6]}: process of {task_id[:6]} starts")
        coverage.evaluate("ended")
        if task_id in self._started:
            self.report_violation("ended", f"task {task_id} on {node_id} is started twice")
        self._started.add(task_id)
        self._running[task_id] = node_id

    def process_reset(self, task: api.Task, process: Process | None) -> None:
        self._trace(f"host {task.node_id[:6]}: {task.id[:6]} is restarted without a manager")
        self._started.discard(task.id)
        self._interrupted.discard(task.id)
        attempts = self._local_attempts.setdefault(task.id, 0)
        if process is None or not process.started:
            return
        if process.is_running:
            self.report_violation(
                "local-restart", f"task {task.id} is restarted while it is running"
            )
        if process.lost and boots.runs_at_boot(task):
            self._local_attempts[task.id] = 0
        if process.lost or process.stopped_at is not None:
            return
        coverage.evaluate("local-restart")
        self._local_attempts[task.id] += 1
        policy, condition = task.spec.restart, defaults.restart_condition(task.spec)
        needs_failure = condition == api.RestartPolicy.ON_FAILURE or task.HasField("job_iteration")
        if condition == api.RestartPolicy.NONE or (needs_failure and not process.exit_code):
            self.report_violation(
                "local-restart", f"task {task.id} is restarted against its condition"
            )
        if 0 < policy.max_attempts <= attempts and not times.seconds(policy.window):
            self.report_violation("local-restart", f"task {task.id} is restarted too often")

    def process_interrupted(self, task_id: str) -> None:
        if task_id not in self._local_attempts:
            self._interrupted.add(task_id)
            task = self.cluster.tasks.get(task_id)
            if task is not None and task.status.state == api.TaskState.COMPLETE:
                self.report_violation(
                    "shutdown", f"{describe_task(task)} was stopped by a node shutdown"
                )

    def process_ended(self, node_id: str, task_id: str) -> None:
        self._trace(f"host {node_id[:6]}: process of {task_id[:6]} exits")
        self._running.pop(task_id, None)
