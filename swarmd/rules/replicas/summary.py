"""The state of a service, from those of its replicas. The manual's table comes from RULES."""

import math
from collections.abc import Callable
from functools import cached_property
from typing import Final, NamedTuple

from swarmd.api import nodes, services, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.rules import defaults, labels
from swarmd.rules.display import commits, errors
from swarmd.rules.display.runs import describe, describe_failure, describe_last
from swarmd.rules.jobs import due_times, outcomes, runs
from swarmd.rules.lifecycle import breakers, stopping, task_restarts
from swarmd.rules.releases import canaries, revisions
from swarmd.rules.replicas import failures, releases, slots
from swarmd.rules.replicas._proof import seconds_to_proof
from swarmd.rules.replicas.failures import Failure
from swarmd.rules.replicas.slots import Facts
from swarmd.rules.replicas.state import PROBLEMS, SEVERITY, WORKING, Replica, State
from swarmd.rules.settings import options

_RECOVERY_SECONDS: Final = 1.0  # between the checks of a task that may outlast its crash loop


class Summary:
    """The one answer to "is this service all right?". It depends only on its facts."""

    def __init__(self, facts: Facts) -> None:
        self.facts = facts
        self.service = service = facts.service
        self.name = service.spec.annotations.name
        self.replicas = [] if runs.is_idle(service) else list(map(Replica, slots.group(facts)))
        self.worst = min(self.replicas, key=lambda item: SEVERITY[item.state], default=None)
        rule = next(rule for rule in RULES if rule.applies(self))
        self.state: State = rule.state or _worst(self).state
        self.reason: str = rule.reason(self)
        if self.state in (State.UPDATING, State.ROLLING_BACK) and self.has_problem:
            self.reason = _describe_worst(self)

    @cached_property
    def has_problem(self) -> bool:
        """Whether the service needs attention. Every reader uses this verdict."""
        if self.state is State.STOPPED:
            return False
        return self.state in PROBLEMS or any(item.has_problem for item in self.not_working)

    @cached_property
    def running(self) -> int:
        """The number of running tasks, as Docker counts them."""
        extra = (
            task for item in self.replicas for task in item.slot.active if task is not item.task
        )
        return sum(item.is_serving for item in self.replicas) + sum(
            tasks.is_serving(task, self.facts.nodes.get(task.node_id)) for task in extra
        )

    @property
    def desired(self) -> int:
        """The number of replicas that should be running now."""
        if services.is_replicated(self.service):
            return self.service.spec.replicated.replicas
        if services.is_job(self.service):
            return sum(bool(item.slot.active) for item in self.replicas)
        return sum(item.state is not State.EXITED for item in self.replicas)

    @cached_property
    def not_working(self) -> list[Replica]:
        """The replicas that should work and do not, with the most severe first."""
        found = (item for item in self.replicas if item.state not in WORKING)
        return sorted(found, key=lambda item: SEVERITY[item.state])

    @cached_property
    def restarts(self) -> int:
        return sum(item.restarts for item in self.replicas)

    @cached_property
    def known_failures(self) -> list[Failure]:
        """The known failures, including those of earlier releases and removed replicas."""
        recorded = [self.facts.record.last_failure] if self.facts.record else []
        return [*filter(None, map(failures.last, self.facts.tasks)), *recorded]

    @cached_property
    def other_releases(self) -> dict[str, str]:
        """Name the release of each replica that does not have the service's, by task ID."""
        current = [item.task for item in self.replicas if item.slot.active]
        samples = {task.spec_version.index: task for task in current}
        numbers = {
            version: releases.revision_of(task, self.facts.history)
            for version, task in samples.items()
            if releases.is_outdated(task, self.service)
        }
        names = {item.number: _name_release(item) for item in self.facts.history if numbers}
        return {
            task.id: names.get(number, "another release")
            for task in current
            if (number := numbers.get(task.spec_version.index)) is not None
        }

    @cached_property
    def updated(self) -> int:
        """The number of running replicas that an update has no need to replace."""
        version = self.service.spec_version.index
        return sum(
            item.is_serving and item.task.spec_version.index == version for item in self.replicas
        )

    @property
    def next_start_at(self) -> float:
        """When a failing service starts again, or 0. The time can be in the past."""
        if (breaker := self.facts.breaker) and breakers.suspends(breaker, self.service):
            return times.seconds(breaker.next_at) if breaker.state == breaker.OPEN else 0.0
        return tasks.start_time(_worst(self).task) if self.state is State.FAILING else 0.0

    @cached_property
    def expires_at(self) -> float:
        """When the state can change although no object does."""
        now, due = self.facts.now or 0.0, due_times.overdue_at(self.service)
        failing = (item for item in self.not_working if item.state is State.FAILING)
        if any(tasks.is_running(item.slot.newest) for item in failing):
            return now + _RECOVERY_SECONDS
        if self.state is State.PAUSED:
            return now + _seconds_paused(self)
        deadlines = [item.problem_at for item in self.not_working]
        if due and self.desired:
            deadlines.append(due)
        return min((deadline for deadline in deadlines if deadline > now), default=math.inf)

    @property
    def has_schedule(self) -> bool:
        """Whether the service is or was a scheduled job, or has the labels of swarm-cronjob."""
        return (
            runs.is_scheduled(self.service)
            or labels.CRONJOB in self.service.spec.annotations.labels
        )

    @cached_property
    def is_in_maintenance(self) -> bool:
        """Whether a node is drained, rebooting or shut down, so that replicas may have to wait."""
        members = self.facts.nodes.values()
        return any(
            nodes.is_in_maintenance(node) or nodes.announced_shutdown(node) for node in members
        )


def _name_release(revision: Revision) -> str:
    name = f"revision {revision.number}"
    return f"{name} (commit {commits.abbreviate(revision.commit)})" if revision.commit.id else name


def _worst(summary: Summary) -> Replica:
    assert summary.worst is not None
    return summary.worst


def _describe_worst(summary: Summary) -> str:
    worst = _worst(summary)
    others = sum(item.state is worst.state for item in summary.replicas) - 1
    if not worst.reason or others + 1 == len(summary.replicas):
        return worst.reason
    return f"{worst.name}{f' and {others} more' if others else ''}: {worst.reason}"


def _message(summary: Summary) -> str:
    return errors.describe(summary.service.update_status.message)


def _describe_stop(summary: Summary) -> str:
    return "; ".join(
        filter(None, (_describe_cancelled(summary), f"run `swarmd start {summary.name}`"))
    )


def _describe_cancelled(summary: Summary) -> str:
    run = runs.last(summary.service)
    return describe_last(summary.service) if run and run.outcome == run.CANCELLED else ""


def _describe_idle(summary: Summary) -> str:
    cause = "its schedule was removed" if summary.has_schedule else "a rollback did not run it"
    return f"{cause}; `swarmd restart {summary.name}` runs it"


def _describe_schedule(summary: Summary) -> str:
    """Return what an idle scheduled job has left undone."""
    service = summary.service
    if options.of_service(service.spec).schedule_paused:
        return "its schedule is paused"
    entries = runs.read(service).entries
    if entries and entries[-1].outcome in runs.NOT_RUN:
        return f"a scheduled run {describe(entries[-1])}"
    return _describe_cancelled(summary)


def _hides_interruption(summary: Summary) -> bool:
    """Return whether a rollback has given a result to a job whose last run may be half done."""
    if not runs.is_skipped(summary.service):
        return False
    if run := runs.last(summary.service):
        return run.outcome == run.INTERRUPTED
    last = max(
        (task for task in summary.facts.tasks if task.node_id), key=tasks.created, default=None
    )
    return last is not None and task_restarts.is_cut_short(last)


def _is_overdue(summary: Summary) -> bool:
    due = due_times.overdue_at(summary.service)
    return due is not None and due <= (summary.facts.now or 0.0)


def _describe_overdue(summary: Summary) -> str:
    if due_times.keeps_being_replaced(summary.service):
        return "its last two runs were replaced before they ended: fix them, or run it less often"
    text = f"scheduled runs are blocked because run {services.job_iteration(summary.service)}"
    if summary.not_working:
        return f"{text} cannot start: {_describe_worst(summary)}"
    text, values = f"{text} has not ended", options.of_service(summary.service.spec)
    if values.schedule_timeout:
        return text
    if values.wait_for_children:
        text += "; if it has started a daemon, run that as its own program, or else"
        return f"{text} set --schedule-timeout"
    return f"{text}; set --schedule-timeout to limit a run"


def _is_updating(summary: Summary) -> bool:
    service = summary.service
    return canaries.is_healthy(service) or (
        services.update_in_progress(service) and not services.is_job(service)
    )


def _seconds_paused(summary: Summary) -> float:
    """Return how much longer a paused update is a problem, if no object changes."""
    facts, service = summary.facts, summary.service
    if services.is_job(service) or canaries.is_active(service) or _has_unreached(summary):
        return math.inf
    config = service.spec.rollback if services.rollback_ended(service) else service.spec.update
    seconds = seconds_to_proof(
        summary.replicas, max(defaults.monitor(config), task_restarts.PROOF_SECONDS)
    )
    waits = [math.inf if seconds is None else seconds]
    # A later crash or reboot does not bring the pause back.
    if facts.now and facts.record and facts.record.working_digest == revisions.digest(service.spec):
        age = facts.now - times.seconds(service.update_status.started_at)
        waits.append(max(0.0, task_restarts.STABLE_SECONDS - age))
    return min(waits)


def _has_unreached(summary: Summary) -> bool:
    """Return whether an update has more than a restart left to do for a replica."""
    spec = summary.service.spec
    return any(
        not releases.has_release(task, spec)
        or (task.spec.placement, task.endpoint.spec) != (spec.task.placement, spec.endpoint)
        for item in summary.replicas
        for task in item.slot.active
        if task.spec_version != summary.service.spec_version
    )


def _lacks_replicas(summary: Summary) -> bool:
    spec = summary.service.spec
    needed = spec.replicated.replicas or spec.replicated_job.total_completions
    is_job_running = services.is_job(summary.service) and summary.running
    return len(summary.replicas) < needed and not is_job_running


class Rule(NamedTuple):
    """A row of the table. Without a state, it is that of the replica with the most severe one."""

    description: str
    applies: Callable[[Summary], object]
    state: State | None = None
    reason: Callable[[Summary], str] = _describe_worst


RULES: Final[tuple[Rule, ...]] = (
    Rule(
        "It has worked, and a failed or cancelled deployment has left it stopped",
        lambda s: s.facts.is_abandoned and s.facts.record and s.facts.record.working_digest,
        State.FAILED,
        lambda s: (
            "an unfinished deployment has stopped it; deploy again, or run"
            f" `swarmd rollback {s.service.spec.annotations.labels[labels.STACK]}`"
        ),
    ),
    Rule(
        "It is stopped",
        lambda s: stopping.is_stopped(s.service.spec),
        State.STOPPED,
        _describe_stop,
    ),
    Rule(
        "It is a job whose settings allow no execution",
        lambda s: runs.is_disabled(s.service.spec),
        State.STOPPED,
        lambda _: runs.DISABLED,
    ),
    Rule(
        "It is scaled to zero",
        lambda s: stopping.is_off(s.service.spec) and not s.has_schedule,
        State.STOPPED,
        lambda _: "",
    ),
    Rule(
        "Its supervisord.conf stack was stopped as a whole",
        lambda s: (
            any(TaskCondition.STACK_STOPPED.holds(item.status) for item in s.replicas)
            and all(
                item.state in (State.STOPPED, State.EXITED, State.FAILED) for item in s.replicas
            )
        ),
        State.STOPPED,
    ),
    Rule(
        "Its run has blocked two due times, or one after two hours, or has taken a day without a"
        " timeout; or two runs in a row were replaced",
        _is_overdue,
        State.OVERDUE,
        _describe_overdue,
    ),
    Rule(
        "Its last run was interrupted, or it is scheduled and its last finished run has failed",
        lambda s: (
            runs.was_interrupted(s.service)
            or (runs.is_scheduled(s.service) and runs.has_failed(s.service))
        ),
        State.FAILED,
        lambda s: describe_failure(s.service),
    ),
    Rule(
        "It is a job or migration that was interrupted and then rolled back",
        _hides_interruption,
        State.FAILED,
        lambda s: (
            "it was interrupted, and its release was rolled back; check its effects, and then"
            f" deploy again or run `swarmd restart {s.name}`"
        ),
    ),
    Rule("A replica has a problem", lambda s: s.worst and s.worst.state in PROBLEMS),
    Rule(
        "Its last finished run has failed, and another one is active",
        lambda s: runs.follows_failure(s.service),
        State.FAILED,
        lambda s: (
            f"its last finished run failed, and run {services.job_iteration(s.service)} is active"
        ),
    ),
    Rule(
        "It is a job without a schedule or a run",
        lambda s: runs.is_idle(s.service) and not runs.has_schedule(s.service),
        State.STOPPED,
        _describe_idle,
    ),
    Rule(
        "It is a global job whose run has no node",
        lambda s: (
            services.is_global_job(s.service)
            and runs.active(s.service)
            and not outcomes.of_run(s.service, s.facts.tasks)
        ),
        State.PENDING,
        lambda _: "no server can run it",
    ),
    Rule(
        "It is between scheduled runs",
        lambda s: s.has_schedule and not (s.running or s.not_working),
        State.SCHEDULED,
        _describe_schedule,
    ),
    Rule(
        "A rollback is in progress",
        lambda s: _is_updating(s) and services.rolling_back(s.service),
        State.ROLLING_BACK,
        lambda _: "",
    ),
    Rule(
        "An update or canary is in progress",
        _is_updating,
        State.UPDATING,
        lambda s: _message(s) if canaries.is_active(s.service) else "",
    ),
    Rule(
        "Its update or rollback is paused, and not every replica is stable on its release",
        lambda s: services.update_paused(s.service) and _seconds_paused(s),
        State.PAUSED,
        _message,
    ),
    Rule(
        "A replica has no task yet",
        _lacks_replicas,
        State.STARTING,
        lambda _: "creating its replicas",
    ),
    Rule("It has replicas", lambda s: s.replicas),
    Rule(
        "It is a global service, and no node can run it",
        lambda s: services.is_global(s.service),
        State.PENDING,
        lambda _: "no server can run it",
    ),
    Rule("It is a job with nothing to run", lambda _: True, State.COMPLETE, lambda _: ""),
)
"""The first rule that applies decides."""
