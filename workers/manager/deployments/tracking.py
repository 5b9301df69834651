"""Decide from its services and tasks whether a deployment waits, continues or ends.

Only the start of each waiting period is kept in memory. A new leader starts these periods again,
because agents may not have reported their latest failures to it yet.
"""

import math
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.rules import defaults, labels
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.releases import artifacts, deployments, reports, restart_watch
from swarmd.rules.releases.verdicts import Verdict
from swarmd.rules.replicas import failures as task_failures
from swarmd.rules.settings import options
from swarmd.store import ReadTx
from workers.manager.common.history import early_crashes, service_history
from workers.manager.deployments import changes, excuses, phases, removals, steps, stopped_stacks
from workers.manager.deployments.status_cache import StatusCache
from workers.manager.deployments.statuses import (
    Status,
    cannot_progress,
    has_crashed_since,
    has_stayed_up,
    hostname_of,
)
from workers.manager.orchestrators import start_order

Member = Deployment.Member
BLOCKED_SECONDS: Final = 600.0
"""A deployment fails if a task reports for this long why it cannot start."""
_UNSTORED_SECONDS: Final = 60.0
_ORCHESTRATOR_SECONDS: Final = 2.0  # the time allowed for creating a global service's tasks
_TRIAL_SECONDS: Final = 5.0
_GIVE_WAY_SECONDS: Final = 10.0  # short, because the waiting deployment usually corrects the cause
_REPLACEMENTS: Final = (Deployment.UPDATE, Deployment.RETRY, Deployment.RESTORE)
_MAX_FAILURES: Final = 10
_MAX_MESSAGE_CHARS: Final = 1_000


@dataclass(frozen=True, slots=True)
class Continue:
    """Make the next pending changes."""


@dataclass(frozen=True, slots=True)
class Succeed:
    warnings: Sequence[str] = ()
    leftovers: Sequence[str] = ()
    """The errors of the secrets, configs and networks that a removal had to keep."""


@dataclass(frozen=True, slots=True)
class Fail:
    cause: str
    failures: Sequence[Deployment.Failure] = ()
    is_interrupted: bool = False
    """Whether another client took over, so that the release itself may be fine."""


Decision = Continue | Succeed | Fail


def find_interference(tx: ReadTx, deployment: Deployment) -> Fail | None:
    """Return a failure if another client has changed one of the deployment's services."""
    if deployment.action == Deployment.REMOVAL:
        if not (name := removals.find_redeployed(tx, deployment)):
            return None
        cause = f"another client has deployed {name}, so nothing else was removed"
        return Fail(cause, is_interrupted=True)
    if deployment.action == Deployment.STOP and not deployment.locks:
        return None  # a deployment may have been waiting for this stop
    members = (
        member
        for member in deployments.current_members(deployment)
        if not stopped_stacks.follows_files(tx, deployment, member)
    )
    return next(filter(None, (_find_change(tx, deployment, item) for item in members)), None)


def _find_change(tx: ReadTx, deployment: Deployment, member: Member) -> Fail | None:
    is_bystander = excuses.is_bystander(deployment, member)
    if member.change == Deployment.REMOVE or not member.service_id:
        return None
    if is_bystander and not deployment.locks:
        return None
    service = tx.services.get(member.service_id)
    if service is None:
        return Fail(f"another client removed {member.name}", is_interrupted=True)
    judges_release = deployment.locks or (
        deployment.action == Deployment.SERVICE_CHANGE and member.change != Deployment.SCALE
    )
    if judges_release and service.spec_version.index != member.spec_version:
        last = service_history.read(tx, service)[-1]
        if last.number != member.revision and last.note.cause != RevisionNote.AUTOMATIC_ROLLBACK:
            author = last.note.origin.author or "another client"
            return Fail(f"{author} changed {member.name}", is_interrupted=True)
    may_switch = is_bystander or (
        deployment.action == Deployment.DEPLOY and (member.stopped or not member.change)
    )
    has_switched = not member.pending and stopping.is_stopped(service.spec) != member.stopped
    if has_switched and not may_switch:
        return Fail(f"another client {'started' if member.stopped else 'stopped'} {member.name}")
    return None


def find_block(tx: ReadTx, deployment: Deployment, now: float) -> Fail | None:
    """Return a failure if nobody waits for the deployment, and it makes no progress.

    It then gives way to the next one, which usually corrects the cause.
    """
    if deployment.state != Deployment.RUNNING or deployment.ending or not deployment.locks:
        return None
    is_unattended = deployment.detached and not deployment.rollback_on_failure
    if not is_unattended or abs(now - times.seconds(deployment.since)) < _GIVE_WAY_SECONDS:
        return None
    waiting = {
        member.name: status
        for member, status in excuses.apply(
            tx, deployment, StatusCache().read(tx, deployment, now, 0)
        )
        if status.progress.verdict is Verdict.WAITING
    }
    blocked = [status for status in waiting.values() if status.has_error]
    if not (blocked and _are_stuck(tx, waiting, {})):
        return None
    delay = "no progress while another deployment waited"
    return _failure([_describe_wait(tx, status, delay) for status in blocked])


@dataclass(slots=True)
class Tracker:
    """The waiting periods of one deployment, for as long as it stays in one state."""

    deadline: float | None
    statuses: StatusCache = field(default_factory=StatusCache)
    monitor_ends_at: float = math.inf
    """The monotonic time at which the first of the current monitor periods ends."""
    _converged: dict[str, tuple[float, frozenset[str]]] = field(default_factory=dict)
    """When each service first converged, and with which tasks."""
    _periods: dict[tuple[str, str], tuple[object, float]] = field(default_factory=dict)
    _monotonic: float = math.inf
    _unobserved: float = 0.0  # the seconds since the previous decision

    def decide(
        self, tx: ReadTx, deployment: Deployment, now: float, monotonic: float
    ) -> Decision | None:
        """Return the next action, or None to wait."""
        self._unobserved = max(0.0, monotonic - self._monotonic)
        self._monotonic, self.monitor_ends_at = monotonic, math.inf
        if failure := find_interference(tx, deployment):
            return failure
        members = deployments.current_members(deployment)
        pending = [item for item in members if item.pending and not steps.awaits_run(tx, item)]
        if pending and (decision := self._decide_pending(tx, deployment, pending)):
            return decision
        statuses, failed, waiting = self._classify(tx, deployment, now)
        is_late = self.deadline is not None and monotonic >= self.deadline
        if (
            failed
            and (is_late or deployment.rollback_on_failure or _are_stuck(tx, waiting, failed))
            and (is_late or not _starts_despite(tx, pending, failed))
        ):
            return _failure(
                [item for status in failed.values() for item in _describe_failures(tx, status)]
            )
        if waiting and (failed or not _may_continue(deployment, pending, waiting)):
            return (
                _time_out(tx, deployment, waiting)
                if is_late
                else self._find_blocked(tx, waiting, now)
            )
        if pending and not (_has_steps(deployment) or _may_continue(deployment, pending, ())):
            return _time_out(tx, deployment, waiting) if is_late else None
        warnings = [status.warning for status in statuses.values() if status.warning]
        return Continue() if pending else Succeed(warnings)

    def _find_blocked(self, tx: ReadTx, waiting: dict[str, Status], now: float) -> Fail | None:
        for name, status in waiting.items():
            is_blocked = cannot_progress(tx, status, waiting, now)
            if self._age(name, "blocked", is_blocked) >= BLOCKED_SECONDS and is_blocked:
                delay = f"no progress for {BLOCKED_SECONDS / 60:g} minutes"
                return _failure([_describe_wait(tx, status, delay)])
        return None

    def _decide_pending(
        self, tx: ReadTx, deployment: Deployment, pending: Sequence[Member]
    ) -> Decision | None:
        if deployment.state == Deployment.ROLLING_BACK:
            migrations = changes.running_migrations(tx, deployment.subject)
            return None if any(member.name in migrations for member in pending) else Continue()
        if _has_steps(deployment):
            is_partial = any(
                member.step == pending[0].step and not member.pending
                for member in deployment.members
            )
            return Continue() if is_partial else None
        if deployment.cause:  # a spec was refused
            return Fail(deployment.cause)
        # Only the manager that received the specs can store them.
        unstored = [member.name for member in pending if not member.staged]
        if unstored and self._age("", "pending", len(unstored)) >= _UNSTORED_SECONDS:
            return Fail(f"swarmd stopped before it had stored {unstored[0]}: run the command again")
        return None

    def _classify(
        self, tx: ReadTx, deployment: Deployment, now: float
    ) -> tuple[dict[str, Status], dict[str, Status], dict[str, Status]]:
        """Return all services, those that have failed, and those that have yet to converge."""
        statuses, failed, waiting = (dict[str, Status]() for _ in range(3))
        current = self.statuses.read(tx, deployment, now, self._monotonic)
        for member, status in excuses.apply(tx, deployment, current):
            statuses[member.name] = status
            if member.pending and member.staged:  # Its own progress has yet to begin.
                group = failed if status.progress.verdict is Verdict.FAILED else waiting
                group[member.name] = status
                continue
            verdict = self._confirm(tx, deployment, member, status, now)
            if verdict is Verdict.CONVERGED and _is_on_trial(tx, deployment, member, status, now):
                verdict = Verdict.WAITING
            if verdict is Verdict.CONVERGED:
                self._converged.setdefault(member.name, (now, status.progress.task_ids))
            if verdict is Verdict.FAILED:
                failed[member.name] = status
            elif member.name not in self._converged or self._has_relapsed(
                tx, deployment, member, status, now
            ):
                waiting[member.name] = status
            elif status.progress.verdict is not Verdict.CONVERGED:
                statuses[member.name] = excuses.with_warning(tx, member, status, now)
        return statuses, failed, waiting

    def _has_relapsed(
        self, tx: ReadTx, deployment: Deployment, member: Member, status: Status, now: float
    ) -> bool:
        """Return whether a new release has crashed since it converged, and is not stable yet.

        Any other restart does not delay the deployment.
        """
        converged_at, task_ids = self._converged[member.name]
        is_release = deployment.state == Deployment.RUNNING and not _has_steps(deployment)
        if not (is_release and member.change) or status.progress.task_ids == task_ids:
            return False
        undoes_itself = member.change == Deployment.UPDATE and services.rolling_back(status.service)
        return undoes_itself or has_crashed_since(tx, status.service, converged_at, now)

    def _confirm(
        self, tx: ReadTx, deployment: Deployment, member: Member, status: Status, now: float
    ) -> Verdict:
        """Return the verdict once it has lasted for the monitor period, and WAITING until then."""
        service, progress = status.service, status.progress
        is_unobserved = _awaits_agent(tx, status, times.seconds(deployment.since))
        value = progress.verdict, progress.task_ids, is_unobserved
        age = self._age(member.name, "verdict", value, lambda: _uptime(tx, status, now))
        if progress.is_final or progress.verdict is Verdict.WAITING:
            return progress.verdict
        if is_unobserved:
            return Verdict.WAITING
        if progress.verdict is Verdict.FAILED and start_order.unmet_dependencies(tx, service):
            return Verdict.WAITING  # its old version has failed, and the new one has to wait
        if not member.change and has_stayed_up(tx, status, now):
            return progress.verdict
        period = _watch_seconds(tx, member, status)
        if not progress.task_ids:
            period = max(period, _ORCHESTRATOR_SECONDS)
        if age >= period:
            return progress.verdict
        self.monitor_ends_at = min(self.monitor_ends_at, self._monotonic + period - age)
        return Verdict.WAITING

    def _age(
        self, name: str, aspect: str, value: object, initial: Callable[[], float] = float
    ) -> float:
        """Return for how long an aspect of a service has had this value.

        `initial` is the age of a new value. It cannot precede the previous decision.
        """
        known = self._periods.get((name, aspect))
        if known is None or known[0] != value:
            since = self._monotonic - min(initial(), self._unobserved)
            known = self._periods[name, aspect] = value, since
        return self._monotonic - known[1]


def _watch_seconds(tx: ReadTx, member: Member, status: Status) -> float:
    """Return how long a verdict has to last. A rolling restart is watched by its update."""
    service, progress = status.service, status.progress
    monitor = defaults.monitor(service.spec.update)
    is_routine = member.is_routine and member.HasField("replica")
    if not is_routine or progress.verdict is not Verdict.CONVERGED:
        return monitor
    new = filter(None, map(tx.tasks.get, progress.task_ids))
    return max((restart_watch.seconds(service, task) for task in new), default=monitor)


def _is_on_trial(
    tx: ReadTx, deployment: Deployment, member: Member, status: Status, now: float
) -> bool:
    """Watch a command's change or restart for longer than its first start, which broke nothing.

    A routine restart is exempt. Any update, rollback or restart also has to outlast the early
    crashes of its release.
    """
    task_ids = status.progress.task_ids
    if status.progress.goal != "running" or not task_ids or deployment.state != Deployment.RUNNING:
        return False
    is_restart = deployment.action == Deployment.RESTART
    running = filter(tasks.is_running, filter(None, map(tx.tasks.get, task_ids)))
    is_replaced = is_restart or member.change in _REPLACEMENTS
    if is_replaced and any(early_crashes.is_crashing(task, now) for task in running):
        return True
    if is_restart:
        is_program = labels.STARTED_BY in status.service.spec.annotations.labels
        is_watched = is_program and not member.is_routine
    else:
        is_change = deployment.action == Deployment.SERVICE_CHANGE
        is_watched = is_change and bool(deployment.checkpoint.revision)
    return is_watched and _uptime(tx, status, now) < _TRIAL_SECONDS


def _awaits_agent(tx: ReadTx, status: Status, since: float) -> bool:
    """Return whether a service seems to have converged, but a new task's node cannot report."""
    task_ids = status.progress.task_ids if status.progress.verdict is Verdict.CONVERGED else ()
    current = filter(None, map(tx.tasks.get, task_ids))
    node_ids = {task.node_id for task in current if tasks.since(task) >= since}
    hosts = filter(None, map(tx.nodes.get, node_ids))
    return any(node.status.state == api.NodeStatus.State.UNKNOWN for node in hosts)


def _uptime(tx: ReadTx, status: Status, now: float) -> float:
    """Return for how long all tasks of a converged service have run, by this manager's clock."""
    task_ids = status.progress.task_ids if status.progress.verdict is Verdict.CONVERGED else ()
    current = filter(None, map(tx.tasks.get, task_ids))
    return max(0.0, now - max(map(tasks.since, current), default=now))


def _starts_despite(tx: ReadTx, pending: Sequence[Member], failed: Collection[str]) -> bool:
    """Return whether a stack has more services to start, and none of them needs a failed one."""
    starts = (member for member in pending if member.change == Deployment.START_SERVICE)
    rest = [item for member in starts if (item := tx.services.get(member.service_id))]
    return bool(rest) and not any(start_order.needs_success(tx, item, failed) for item in rest)


def _may_continue(
    deployment: Deployment, pending: Sequence[Member], waiting: Collection[str]
) -> bool:
    """Return whether a deployment can apply the staged specs of its next step."""
    is_held = any(phases.holds(item) for item in deployment.members if item.name in waiting)
    return bool(deployment.next_step) and not is_held and all(item.staged for item in pending)


def _has_steps(deployment: Deployment) -> bool:
    return deployment.action in (*deployments.OPERATIONS, Deployment.REMOVAL)


def _are_stuck(tx: ReadTx, waiting: dict[str, Status], failed: dict[str, Status]) -> bool:
    """Return whether each waiting service reports an error or is held back by a dependency.

    A dependency that runs and fails holds back only the services that need it to succeed.
    """
    statuses = waiting | failed
    stuck = {*failed, *(name for name, status in waiting.items() if status.has_error)}
    cannot_start = {name for name in stuck if not statuses[name].has_failed_task}
    graph = {name: dependencies.read(status.service.spec) for name, status in statuses.items()}
    for name in dependencies.in_order(graph):
        service = statuses[name].service
        if dependencies.needs_success(service.spec, stuck) or start_order.waits_for(
            tx, service, cannot_start.intersection(graph[name])
        ):
            stuck.add(name)
            cannot_start.add(name)
    return stuck >= waiting.keys()


def _time_out(tx: ReadTx, deployment: Deployment, waiting: dict[str, Status]) -> Fail:
    delay = f"not converged after {deployment.timeout_seconds:g} s"
    pending = (member for member in deployments.current_members(deployment) if member.pending)
    return _failure(
        [_describe_wait(tx, status, delay) for status in waiting.values()]
        or [
            _new_failure(member.name, f"{delay}: it could not be changed yet") for member in pending
        ]
    )


def _failure(failures: Sequence[Deployment.Failure]) -> Fail:
    return Fail(failures[0].message, failures[:_MAX_FAILURES])


def _new_failure(name: str, text: str, task_id: str = "") -> Deployment.Failure:
    message = f"{name}: {text}"[:_MAX_MESSAGE_CHARS]
    return Deployment.Failure(service=name, message=message, task_id=task_id)


def _describe_failures(tx: ReadTx, status: Status) -> Iterator[Deployment.Failure]:
    task, name = status.progress.failed_task, status.service.spec.annotations.name
    hostname = "" if task is None else hostname_of(tx, task.node_id)
    text = reports.describe_failure(status.service, status.progress, hostname, status.headline)
    task_id = task.id if task is not None and task_failures.has_output(task) else ""
    failure = _new_failure(name, text, task_id)
    failure.rolled_back = services.rollback_ended(status.service)
    failure.read_only_release = task is not None and artifacts.is_read_only(options.of_task(task))
    yield failure
    if task and (
        first := task_failures.first(task)
    ):  # a retry may only fail on what that left behind
        text = f"its first attempt{task_failures.describe(first.err)}"
        yield _new_failure(name, text, first.task_id if first.has_output else "")


def _describe_wait(tx: ReadTx, status: Status, delay: str) -> Deployment.Failure:
    service, progress = status.service, status.progress
    reason = (
        "; ".join(progress.reasons)
        or dependencies.describe_unmet(start_order.unmet_dependencies(tx, service))
        or reports.summarize(service, progress)
    )
    failure = _new_failure(service.spec.annotations.name, f"{delay}: {reason}")
    failure.delay = delay
    return failure
