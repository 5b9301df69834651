"""The ledger, in which each process of a job or migration is entered when it starts.

Causes come from the clients' changes and the clock. The job's record is only compared with them.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from swarmd import api
from swarmd.api import images, services, tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules import defaults, labels
from swarmd.rules.jobs.runs import Run
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.settings import options
from swarmd.store import Created, Deleted, ReadTx, Updated
from workers.agent.tasks import boots
from workers.simulation import coverage, model
from workers.simulation.engine import KILLED, Process
from workers.simulation.invariants import Violations
from workers.simulation.timetable import DueTimes

Origin = api.UpdateServiceRequest | Deployment | None
"""What a client has asked for in a change."""


@dataclass(frozen=True, slots=True)
class _Run:
    """The latest run of a job, or the latest spec of another service."""

    has_cause: bool
    had_schedule: bool
    entries: defaultdict[object, list[Process]] = field(default_factory=lambda: defaultdict(list))
    """The processes of each slot."""


@dataclass(slots=True)
class _Task:
    run: _Run
    slot: object
    may_start_over: bool
    is_exclusive: bool
    has_result: bool = False
    """Whether the manager learned of its exit before it gave up on the task."""


class Ledger:
    """The causes and starts of all jobs. It outlives leaders.

    It sees changes before they are committed, and therefore keeps a run for each service version.
    """

    def __init__(self, due_times: DueTimes) -> None:
        self.due_times = due_times
        self._runs: dict[tuple[str, int], _Run] = {}
        self._tasks: dict[str, _Task] = {}
        self._exclusive: dict[tuple[str, int], Process] = {}  # the last one, by name and slot
        self._succeeded: set[str] = set()  # see `_definition`

    def append(self, process: Process) -> Violations:
        """Enter a process that is starting, and check it."""
        if (task := self._tasks.get(process.task.id)) is None:
            return
        coverage.evaluate("caused")
        if not task.run.has_cause:
            yield "caused", f"{process} starts without a cause"
        first = next((entry for slot in task.run.entries.values() for entry in slot), process)
        if tasks.belongs_to_job(first.task) and first.task.spec != process.task.spec:
            yield "run-spec", f"{process} has another release than the rest of its run"
        entries = task.run.entries[task.slot]
        if entries:
            yield from self._check_repeat(process, entries)
        entries.append(process)
        if coverage.applies("job-overlap", {"not exclusive": not task.is_exclusive}):
            key = process.task.service_annotations.name, process.task.slot
            if (other := self._exclusive.get(key)) and other.is_running:
                yield "job-overlap", f"{process} starts while {other} is running"
            self._exclusive[key] = process

    def _check_repeat(self, process: Process, entries: Sequence[Process]) -> Violations:
        attempts: list[Process] = []
        for entry in entries:
            task = self._tasks[entry.task.id]
            is_observed = task.has_result and not _is_interrupted(entry)
            if entry.is_from_earlier_boot and boots.runs_at_boot(process.task):
                attempts.clear()
            elif is_observed or not task.may_start_over:
                attempts.append(entry)
        if not coverage.applies("once", {"boot, or may start over": not attempts}):
            return
        last, policy = attempts[-1], process.task.spec.restart
        has_failed = last.failed_checks or (last.exit_code and not _is_interrupted(last))
        if not has_failed:
            yield "once", f"{process} repeats {last}, which has not failed"
        elif defaults.restart_condition(process.task.spec) == api.RestartPolicy.NONE:
            yield "once", f"{process} repeats {last}, although its policy has no retries"
        elif 0 < policy.max_attempts < len(attempts) and not policy.HasField("window"):
            yield "once", f"{process} is retry {len(attempts)} of {policy.max_attempts}"

    def check(self, tx: ReadTx, events: Sequence[Any], origin: Origin) -> Violations:
        """Check the events of one change, which `tx` already includes."""
        events = [event for event in events if not isinstance(event, Deleted)]
        objects = (event.object for event in events)
        origin = next((item for item in objects if isinstance(item, Deployment)), origin)
        for event in events:
            if isinstance(event.object, api.Service):
                old = event.old if isinstance(event, Updated) else api.Service()
                yield from self._check_service(tx, event.object, old, origin)
            elif isinstance(event.object, api.Task):
                self._note_task(tx, event)

    def _note_task(self, tx: ReadTx, event: Any) -> None:
        task: api.Task = event.object
        if known := self._tasks.get(task.id):
            known.has_result |= tasks.has_outcome(task) and model.is_desired(task)
        service = tx.services.get(task.service_id)
        if not isinstance(event, Created) or service is None or tasks.is_failure_hook(task):
            return
        has_limit = defaults.restart_condition(service.spec.task) != api.RestartPolicy.ANY
        is_migration = services.is_replicated(service) and has_limit and _is_awaited(tx, service)
        run = self._runs.get(_version(service))
        if run and (services.is_job(service) or is_migration):
            slot = task.node_id if services.is_per_node(service) else task.slot
            may_start_over = _may_start_over(service.spec, run.had_schedule)
            self._tasks[task.id] = _Task(run, slot, may_start_over, _is_exclusive(service))

    def _check_service(
        self, tx: ReadTx, new: api.Service, old: api.Service, origin: Origin
    ) -> Violations:
        run = self._runs.get(_version(old)) or _Run(has_cause=False, had_schedule=False)
        is_awaited = _is_awaited(tx, new)
        is_needed = is_awaited and _definition(new.spec) not in self._succeeded
        had_schedule = labels.CRON in new.spec.annotations.labels or (
            run.had_schedule and not (is_needed and isinstance(origin, Deployment))
        )
        yield from self._check_success(run, new, old)
        is_changed = new.spec != old.spec or origin is not None
        is_new_run = services.job_iteration(new) != services.job_iteration(old) or not old.id
        if had_schedule:
            is_requested = _is_forced(origin, old)
            takes_due_time = is_new_run and bool(old.id) and not is_requested
            has_cause = is_requested or (takes_due_time and self.due_times.is_due(old, new))
            yield from self.due_times.check(new, old, has_run=takes_due_time)
        elif _is_rollback(origin):
            has_cause = is_needed or _runs_in_rollback(new.spec, old.spec)
        elif isinstance(origin, Deployment) and _definition(new.spec) == _definition(old.spec):
            is_open = run.has_cause and not _is_final(old, is_awaited=is_awaited)
            has_cause = is_open or is_needed or _is_forced(origin, old)
        else:
            has_cause = is_changed
        if is_new_run or (is_changed and not services.is_job(new)):
            run = _Run(has_cause, had_schedule)
        self._runs[_version(new)] = _Run(run.has_cause, had_schedule, run.entries)

    def _check_success(self, run: _Run, new: api.Service, old: api.Service) -> Violations:
        """Check that a run that this change reports as a success has had one in the ledger."""
        added = (item for item in new.runs.entries if item not in old.runs.entries)
        for item in added:
            if item.outcome == Run.SUCCEEDED and item.number == services.job_iteration(old):
                coverage.evaluate("reported")
                self._succeeded.add(_definition(old.spec))
                if not any(entry.exit_code == 0 for slot in run.entries.values() for entry in slot):
                    name = new.spec.annotations.name
                    yield "reported", f"{name}: run {item.number} succeeds, but no process did"


def _version(service: api.Service) -> tuple[str, int]:
    return service.id, service.meta.version.index


def _is_interrupted(process: Process) -> bool:
    return process.exit_code in (None, KILLED) or process.stopped_at is not None


def _is_awaited(tx: ReadTx, service: api.Service) -> bool:
    return service.spec.annotations.name in dependencies.awaited(tx.services.find())


def _is_final(job: api.Service, *, is_awaited: bool) -> bool:
    """Return whether a deployment that does not change the job must leave its run as it is."""
    final = {Run.SUCCEEDED} if is_awaited else {Run.SUCCEEDED, Run.INTERRUPTED}
    number = services.job_iteration(job)
    return any(run.number == number and run.outcome in final for run in job.runs.entries[-1:])


def _is_forced(origin: Origin, old: api.Service) -> bool:
    if isinstance(origin, api.UpdateServiceRequest):
        return not origin.rollback and origin.spec.task.force_update > old.spec.task.force_update
    if origin is not None and origin.action == Deployment.START:
        return options.of_service(old.spec).run_at_boot
    return origin is not None and origin.action == Deployment.RESTART


def _is_rollback(origin: Origin) -> bool:
    if isinstance(origin, Deployment):
        return origin.action == Deployment.ROLLBACK or origin.state == Deployment.ROLLING_BACK
    return origin is not None and bool(origin.rollback)


def _runs_in_rollback(spec: api.ServiceSpec, old: api.ServiceSpec) -> bool:
    skips = {options.of_service(item).skip_on_rollback for item in (spec, old)}
    is_container = not images.is_host(spec.task.container.image)
    wants_run = True not in skips and (False in skips or is_container)
    return wants_run or options.of_service(spec).run_at_boot


def _may_start_over(spec: api.ServiceSpec, had_schedule: bool) -> bool:
    """Return whether an interrupted run may be repeated. Only Docker's clients use containers."""
    is_container = not images.is_host(spec.task.container.image)
    asks = spec.annotations.labels.get(options.OPTIONS["node_loss"].label) == "replace"
    return asks or options.of_service(spec).run_at_boot or (is_container and not had_schedule)


def _is_exclusive(service: api.Service) -> bool:
    """Return whether it is a scheduled job or a stack's migration, without a policy of its own."""
    names = service.spec.annotations.labels
    opt_outs = (options.OPTIONS[key] for key in ("node_loss", "node_loss_delay", "run_at_boot"))
    if not services.is_replicated_job(service) or any(item.label in names for item in opt_outs):
        return False
    return labels.CRON in names or labels.STACK in names


def _definition(spec: api.ServiceSpec) -> str:
    """Identify a job's spec, regardless of stops and restarts."""
    spec = stopping.started(spec)
    spec.task.force_update = 0
    return str(spec)
